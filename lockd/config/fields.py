"""Reading the fields of cluster.yml by their names and kinds. Pure: every refusal is a ConfigError."""

import difflib
import os
from collections.abc import Iterable, Mapping

from lockd.config.values import ConfigError
from lockd_client._config.strict_yaml import native, truth, whole


class Reader:
    """source: what messages call the file. A name in a message is prefix + name: `nodes[0].port`."""

    def __init__(self, source: str) -> None:
        self.source = source

    def mapping(self, content: object, name: str, known: Iterable[str]) -> Mapping[str, object]:
        if not isinstance(content, dict):
            raise self.error(name, f"has no fields; it takes {', '.join(known)}")
        for key in content:
            if key not in known:
                near = difflib.get_close_matches(str(key), list(known), n=1)
                hint = f"did you mean {near[0]}?" if near else f"known are {', '.join(known)}"
                raise self.error(str(key) if name == "the file" else f"{name}.{key}", f"is not known; {hint}")
        return content

    def numbers(self, content: Mapping[str, object], names: Iterable[str], prefix: str = "") -> dict[str, int]:
        """Those of the names that are given."""
        found: dict[str, int] = {}
        for name in names:
            value = content.get(name)
            if value is None:
                continue
            number = whole(value)
            if number is None:
                raise self.error(f"{prefix}{name}", f"is {native(value)!r}; it is a whole number in plain decimals")
            found[name] = number
        return found

    def truth(self, content: Mapping[str, object], name: str) -> bool:
        """False where it is not given."""
        value = content.get(name)
        found = False if value is None else truth(value)
        if found is None:
            raise self.error(name, f"is {native(value)!r}; it is true or false")
        return found

    def text(self, content: Mapping[str, object], name: str, what: str, prefix: str = "") -> str | None:
        """As it is written, with or without quotes: 0777 is four digits."""
        value = content.get(name)
        if value is not None and not isinstance(value, str):
            raise self.error(f"{prefix}{name}", f"is no text; it is {what}")  # it may be a secret
        return None if value is None else str(value)

    def texts(self, content: Mapping[str, object], name: str, what: str) -> tuple[str, ...]:
        """Of a list; empty where it is not given."""
        value = content.get(name)
        if value is None:
            return ()
        if not isinstance(value, list) or not all(isinstance(each, str) for each in value):
            raise self.error(name, f"is no list of texts; it is {what}")
        return tuple(map(str, value))

    def path(self, content: Mapping[str, object], name: str, prefix: str = "") -> str | None:
        """As text that the operating system takes for one."""
        value = self.text(content, name, "a path", prefix)
        if value is None:
            return None
        try:
            encoded = os.fsencode(value)
        except UnicodeEncodeError:
            encoded = b""
        if not encoded or b"\0" in encoded:
            raise self.error(f"{prefix}{name}", f"is {value!r}; it is a path")
        return value

    def error(self, name: str, what: str) -> ConfigError:
        return ConfigError(name, what, self.source)
