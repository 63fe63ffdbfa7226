"""Reads typed fields from the parsed content of cluster.yml. Every invalid value raises ConfigError."""

import difflib
import os
from collections.abc import Iterable, Mapping

from lockd.config.values import ConfigError
from lockd_client._config.strict_yaml import as_bool, as_int, infer_types


class Reader:
    """Reads and type-checks the fields of one file, which messages call `source`.

    Errors name a field as `prefix` + `name`, for example `nodes[0].port`.
    """

    def __init__(self, source: str) -> None:
        self.source = source

    def mapping(self, content: object, name: str, known: Iterable[str]) -> Mapping[str, object]:
        """Returns `content` after checking that it is a mapping with only the known keys."""
        if not isinstance(content, dict):
            raise self.error(name, f"must be a mapping; its fields are {', '.join(known)}")
        for key in content:
            if key not in known:
                cutoff = 0.85 if str(key).endswith("port") else 0.6  # A guess like grpc_port resembles every port.
                near = difflib.get_close_matches(str(key), list(known), n=1, cutoff=cutoff)
                hint = f"did you mean {near[0]}?" if near else f"the valid fields are {', '.join(known)}"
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
                raise self.error(f"{prefix}{name}", f"must be a decimal integer, not {infer_types(value)!r}")
            values[name] = number
        return values

    def boolean(self, content: Mapping[str, object], name: str, prefix: str = "", *, default: bool = False) -> bool:
        """Returns a boolean field, or the default if it is missing."""
        value = content.get(name)
        result = default if value is None else as_bool(value)
        if result is None:
            raise self.error(f"{prefix}{name}", f"must be true or false, not {infer_types(value)!r}")
        return result

    def string(self, content: Mapping[str, object], name: str, expected: str, prefix: str = "") -> str | None:
        """Returns a string field exactly as it is written, even without quotes, so that 0777 keeps its four digits.

        `expected` describes a valid value for the error message. A missing field gives None.
        """
        value = content.get(name)
        if value is not None and not isinstance(value, str):
            # The message omits the value, because it may be a secret.
            raise self.error(f"{prefix}{name}", f"must be a string: {expected}")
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
        if not encoded or b"\0" in encoded:
            raise self.error(f"{prefix}{name}", f"must be a path, not {value!r}")
        return value

    def error(self, name: str, what: str) -> ConfigError:
        return ConfigError(name, what, self.source)
