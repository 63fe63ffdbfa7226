"""Reduces lock names to templates such as `job/*`, so that metrics have few label values however many locks exist."""

import re

TEMPLATES_MAX = 50
"""A node tracks at most this many name templates after it starts. Names that need another are counted as OTHER."""

OTHER = "(other)"

VARIABLE = "*"
"""The placeholder that replaces a number, a UUID or a run of hexadecimal digits in a lock name."""

CHARACTERS_MAX = 80

KNOWN_MAX = 4096
"""The cache of templates holds at most this many lock names."""

_VARIABLE = re.compile(
    r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}"
    r"|(?<![0-9a-z])(?=[a-f]*[0-9])[0-9a-f]{8,}(?![0-9a-z])"
    r"|[0-9]+",
    re.IGNORECASE,
)


class Templates:
    """Maps lock names to a limited set of templates."""

    def __init__(self, most: int = TEMPLATES_MAX) -> None:
        self._most = most
        self._all: set[str] = set()
        self.known: dict[str, str] = {}
        """A cache of the templates of recently seen lock names."""

    def of(self, name: str) -> str:
        """Returns the template of a lock name. For example, job/17 and job/18 both become job/*."""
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
    """Returns the prefix that all lock names with this template share."""
    return "" if found == OTHER else found.partition(VARIABLE)[0]
