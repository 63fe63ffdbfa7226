"""Reads typed fields from the parsed content of cluster.yml. Every invalid value raises ConfigError."""

import os
from collections.abc import Collection, Iterable, Mapping

from lockd.config.values import ConfigError
from lockd_client._config import files
from lockd_client._config.strict_yaml import as_bool, as_int, shown

_MOVE_DATA = ". If a node has run with this setting, first move its data out of the directory with that literal name"


class Reader:
    """Reads and type-checks the fields of one file, which messages call `source`.

    Errors name a field as `prefix` + `name`, for example `nodes[0].port`.
    """

    def __init__(self, source: str) -> None:
        self.source = source

    def mapping(self, content: object, name: str, known: Collection[str]) -> Mapping[str, object]:
        """Returns `content` after checking that it is a mapping with only the known keys."""
        if not isinstance(content, dict):
            raise self.error(name, f"must be a mapping; its fields are {', '.join(known)}")
        for key in content:
            if key not in known:
                hint = files.spelling_hint(key, known)
                raise self.error(str(key) if name == "the file" else f"{name}.{key}", f"is not a valid field; {hint}")
        return content

    def integers(self, content: Mapping[str, object], names: Iterable[str], prefix: str = "") -> dict[str, int]:
        """Returns the integer values of those named fields that are present."""
        values: dict[str, int] = {}
        for name in names:
            value = content.get(name)
            if value is None:
                continue
            number = as_int(value)
            if number is None:
                raise self.error(f"{prefix}{name}", f"must be a decimal integer, not {shown(value)}")
            values[name] = number
        return values

    def boolean(self, content: Mapping[str, object], name: str, prefix: str = "", *, default: bool = False) -> bool:
        """Returns a boolean field, or the default if it is missing."""
        value = content.get(name)
        result = default if value is None else as_bool(value)
        if result is None:
            raise self.error(f"{prefix}{name}", f"must be true or false, not {shown(value)}")
        return result

    def string(self, content: Mapping[str, object], name: str, expected: str, prefix: str = "") -> str | None:
        """Returns a string field exactly as it is written, even without quotes, so that 0777 keeps its four digits.

        `expected` describes a valid value for the error message. A missing field gives None.
        """
        value = content.get(name)
        if value is not None and not isinstance(value, str):
            # The message omits the value, because it may be a secret.
            raise self.error(f"{prefix}{name}", f"must be a string: {expected}")
        if files.has_variable(name, value):
            raise self.error(f"{prefix}{name}", f"{files.NOT_EXPANDED}{_MOVE_DATA if name == 'data_dir' else ''}")
        return None if value is None else str(value)

    def strings(self, content: Mapping[str, object], name: str, expected: str, prefix: str = "") -> tuple[str, ...]:
        """Returns a field that is a list of strings, or an empty tuple if it is missing."""
        value = content.get(name)
        if value is None:
            return ()
        if not isinstance(value, list) or not all(isinstance(item, str) for item in value):
            raise self.error(f"{prefix}{name}", f"must be {expected}")
        return tuple(map(str, value))

    def path(self, content: Mapping[str, object], name: str, prefix: str = "") -> str | None:
        """Returns a string field after checking that the operating system would accept it as a path."""
        value = self.string(content, name, "a path", prefix)
        if value is None:
            return None
        try:
            encoded = os.fsencode(value)
        except UnicodeEncodeError:
            encoded = b""
        if not encoded or min(encoded) < ord(" "):
            raise self.error(f"{prefix}{name}", f"must be a path, not {value!r}")
        return value

    def error(self, name: str, what: str) -> ConfigError:
        return ConfigError(name, what, self.source)
