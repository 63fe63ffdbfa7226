"""Names of locks as labels: few, however many locks there are."""

import re

TEMPLATES_MAX = 50
"""Of a node, since its start. Names that would need another one count as OTHER."""

OTHER = "(other)"

VARIABLE = "*"
"""Stands for a number, a UUID, or a run of hexadecimal digits."""

CHARACTERS_MAX = 80

KNOWN_MAX = 4096
"""Names whose template is remembered."""

_VARIABLE = re.compile(
    r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}"
    r"|(?<![0-9a-z])(?=[a-f]*[0-9])[0-9a-f]{8,}(?![0-9a-z])"
    r"|[0-9]+",
    re.IGNORECASE,
)


class Templates:
    def __init__(self, most: int = TEMPLATES_MAX) -> None:
        self._most = most
        self._all: set[str] = set()
        self.known: dict[str, str] = {}
        """The templates of recent names."""

    def of(self, name: str) -> str:
        """job/17 and job/18 have job/* in common."""
        found = self.known.get(name)
        if found is None:
            found = self._place(template(name))
            if len(self.known) >= KNOWN_MAX:
                self.known.clear()
            self.known[name] = found
        return found

    def _place(self, found: str) -> str:
        if found not in self._all:
            if len(self._all) >= self._most:
                return OTHER
            self._all.add(found)
        return found


def template(name: str) -> str:
    found = _VARIABLE.sub(VARIABLE, name)
    return found if len(found) <= CHARACTERS_MAX else found[: CHARACTERS_MAX - 1] + VARIABLE


def head(found: str) -> str:
    """What all names of a template begin with."""
    return "" if found == OTHER else found.partition(VARIABLE)[0]
