"""Compares views, routines, triggers and events with their copies, whichever servers have printed them."""

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence

from lockd.workflows.databases.mysql.clauses import portable_type
from lockd.workflows.databases.mysql.objects import StoredObject, end_of_signature, portable_mode
from lockd.workflows.databases.mysql.tables import portable_name
from lockd.workflows.databases.mysql.tokens import Token, end_of_group


def object_differences(
    expected: Sequence[StoredObject], found: Sequence[StoredObject], collations: Mapping[str, str], same_version: bool
) -> Iterator[str]:
    """Describes each way in which the objects that were found differ from the expected ones.

    `collations` are the default_collations() of the server on which they were found.
    """
    old, new = (dict(_properties(objects, collations, same_version)) for objects in (expected, found))
    broken = {str(item): item.definer for item in found if item.is_broken}
    for name in sorted(old.keys() ^ new.keys()):
        yield f"{name} is missing" if name in old else f"{name} is not in the source"
    for name in sorted(old.keys() & new.keys()):
        if name in broken:
            yield f"{name} does not work, perhaps because its definer {broken[name]} may not read its tables"
        elif aspects := [aspect for aspect, value in old[name].items() if value != new[name].get(aspect)]:
            yield f"{name} has a different {' and '.join(aspects)}"


def _properties(
    objects: Sequence[StoredObject], collations: Mapping[str, str], same_version: bool
) -> Iterator[tuple[str, dict[str, object]]]:
    """Yields the name of each object, and the properties that its copy must share."""
    triggers: Counter[tuple[str, ...]] = Counter()
    for item in objects:
        found: dict[str, object] = {
            "definer": (item.definer, item.security),
            "sql_mode": portable_mode(item.sql_mode, is_mariadb=False),
            "character set": portable_name(item.charset),
            "collation": portable_name(item.collation),
            "time zone": item.time_zone,
        }
        words = item.with_collations(collations).tokens
        keys = [token.key for token in words]
        if not words:
            found["definition"] = None
        elif item.kind == "VIEW":
            # A server rewrites a view each time it is created, adding parentheses and character set introducers.
            query = [token.text for token in words if token.key not in ("(", ")") and not token.key.startswith("_")]
            found["definition"] = item.body, query if same_version else None
        elif item.kind == "TRIGGER":
            each = keys.index("EACH")  # The header ends with, for example, AFTER INSERT ON gene FOR EACH ROW.
            occasion = keys[each - 5], keys[each - 4], item.table or words[each - 2].name
            triggers[occasion] += 1
            code = each + (4 if keys[each + 2] in ("FOLLOWS", "PRECEDES") else 2)
            found |= {"definition": (occasion, _code(words[code:])), "firing order": triggers[occasion]}
        elif item.kind == "FUNCTION" and "RETURNS" in keys:
            statement = item.with_collations(collations).statement
            returns, end = end_of_group(words, keys.index("(")), end_of_signature(statement, words)
            printed = portable_type(statement[words[returns + 1].start : end])
            found["return type"] = re.sub(r"(?<= )utf8(?=(?:_\w+| COLLATE \w+)$)", "utf8mb3", printed)
            found["definition"] = _code([*words[keys.index("(") : returns], *(t for t in words if t.start > end)])
        else:
            found["definition"] = _code(words[keys.index(item.kind.split()[0]) + 2 :])
        yield str(item), found


def _code(words: Sequence[Token]) -> str:
    """Returns code without its comments and layout. MySQL 8.2 renamed the status of a replicated event."""
    return "\0".join(token.text for token in words).replace("DISABLE\0ON\0SLAVE", "DISABLE\0ON\0REPLICA").rstrip("\0;")
