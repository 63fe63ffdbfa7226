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


class NameTemplates:
    """Maps lock names to a limited set of templates."""

    def __init__(self, limit: int = TEMPLATES_MAX) -> None:
        self._limit = limit
        self._all: set[str] = set()
        self.known: dict[str, str] = {}
        """A cache of the templates of recently seen lock names."""

    def for_name(self, name: str) -> str:
        """Returns the template of a lock name. For example, job/17 and job/18 both become job/*."""
        pattern = self.known.get(name)
        if pattern is None:
            pattern = self._admit(template(name))
            if len(self.known) >= KNOWN_MAX:
                self.known.clear()
            self.known[name] = pattern
        return pattern

    def _admit(self, pattern: str) -> str:
        if pattern not in self._all:
            if len(self._all) >= self._limit:
                return OTHER
            self._all.add(pattern)
        return pattern


def template(name: str) -> str:
    pattern = _VARIABLE.sub(VARIABLE, name)
    return pattern if len(pattern) <= CHARACTERS_MAX else pattern[: CHARACTERS_MAX - 1] + VARIABLE


def fixed_prefix(pattern: str) -> str:
    """Returns the prefix that all lock names with this template share."""
    return "" if pattern == OTHER else pattern.partition(VARIABLE)[0]
