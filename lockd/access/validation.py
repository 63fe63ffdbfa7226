"""Checks single fields of a request. Each check raises Refused with a message that names the field and its limit."""

import unicodedata
from collections.abc import Iterable

from lockd.config import Limits
from lockd.machine import commands as c
from lockd.machine.constants import TOKEN_MAX
from lockd.machine.validation import SEQUENCE_MAX
from lockd.serving.errors import Reason, Refused

REQUEST_ID_BYTES_MAX = 64
CLIENT_BYTES = 16
ANSWERED_RANGES_MAX = 64


def check_name(name: str, limits: Limits, field: str = "name") -> None:
    if not name:
        raise invalid(field, f"is empty; it must have 1 to {limits.name_bytes} bytes")
    check_text(field, name, limits.name_bytes, "name_bytes")


def check_text(field: str, text: str, bytes_max: int, limit: str = "") -> None:
    """Raises Refused if the text exceeds `bytes_max` in UTF-8 or contains a control character.

    `limit` is the name of the setting that `bytes_max` comes from, if there is one.
    """
    size = len(text) if text.isascii() else len(text.encode())
    if size > bytes_max:
        raise invalid(field, f"has {size} bytes; the limit is {bytes_max}", limit)
    if text.isprintable():
        return
    for index, character in enumerate(text):
        if unicodedata.category(character) == "Cc":
            raise invalid(field, f"has the control character U+{ord(character):04X} at position {index + 1}")


def check_metadata(metadata: Iterable[tuple[str, str]], limits: Limits) -> None:
    size = sum(len(key.encode()) + len(value.encode()) for key, value in metadata)
    if size > limits.metadata_bytes:
        raise invalid("metadata", f"has {size} bytes; the limit is {limits.metadata_bytes}", "metadata_bytes")


def check_ttl(ttl_ms: int, limits: Limits, *, may_be_zero: bool) -> None:
    """Raises Refused if a TTL is out of range. `may_be_zero` makes the message offer 0, which the caller handles."""
    if not limits.ttl_min_ms <= ttl_ms <= limits.ttl_max_ms:
        zero = "0 (no expiry) or " if may_be_zero else ""
        limit = "ttl_min_ms" if ttl_ms < limits.ttl_min_ms else "ttl_max_ms"
        rule = f"it must be {zero}{limits.ttl_min_ms} to {limits.ttl_max_ms}"
        raise out_of_range("ttl_ms", ttl_ms, rule, limit, least=limits.ttl_min_ms, most=limits.ttl_max_ms)


def check_token(token: int) -> None:
    if token == 0:
        raise invalid("token", "is 0 or missing; pass the fencing token that Lock returned")
    if not 0 < token <= TOKEN_MAX:
        raise invalid("token", f"is {token}; it must be 1 to {TOKEN_MAX}")


def check_at_most(field: str, value: int, most: int, limit: str = "") -> None:
    if value > most:
        raise invalid(field, f"is {value}; the limit is {most}", limit)


def check_page(limit: int, limits: Limits) -> None:
    check_at_most("limit", limit, limits.list_page_max, "list_page_max")


def bounded(field: str, value: int, *, default: int, most: int) -> int:
    """Returns the value of a numeric field, or its default if it is 0. Raises Refused if it is too large."""
    if value > most:
        raise invalid(field, f"is {value}; it must be 1 to {most}, or 0 for {default}")
    return value or default


# -- request ids


def check_id(id: bytes, client: bytes, sequence: int) -> None:
    """Raises Refused if a request ID mixes the free form with a client ID and sequence number, or has only half of
    those.
    """
    if not client and not sequence:
        return
    if id:
        raise invalid("request.id", "cannot be combined with client and sequence; give one form of ID")
    if len(client) != CLIENT_BYTES:
        raise invalid("request.client", f"has {len(client)} bytes; it must have {CLIENT_BYTES}")
    if not 0 < sequence <= SEQUENCE_MAX:
        raise invalid("request.sequence", f"is {sequence}; it must be 1 to {SEQUENCE_MAX}")


def check_request(request: c.Request) -> None:
    """Raises Refused if the request ID, its expiry time or its list of answered requests is invalid.

    `not_after_ms` has no upper limit, because a lagging node would refuse valid requests by its stale clock. A distant
    value harms only the caller, whose late duplicate may take effect again once its record has expired.
    """
    key, _, not_after_ms, answered = request
    check_key(key)
    if not not_after_ms:
        raise invalid("request.not_after_ms", "is missing; set it to the last clock_ms received + 240000")
    if answered is not None:
        _check_answered(answered)


def check_key(key: c.Key) -> None:
    size = len(key.id) - 1
    if not 1 <= size <= REQUEST_ID_BYTES_MAX and not key.client:
        raise invalid("request.id", f"has {size} bytes; it must have 1 to {REQUEST_ID_BYTES_MAX}")


def _check_answered(answered: c.Answered) -> None:
    if len(answered.ranges) > ANSWERED_RANGES_MAX:
        raise invalid("request.answered", f"has {len(answered.ranges)} ranges; the limit is {ANSWERED_RANGES_MAX}")
    if answered.below > SEQUENCE_MAX:
        raise invalid("request.answered_below", f"is {answered.below}; the limit is {SEQUENCE_MAX}")
    least = answered.below
    for index, (first, last) in enumerate(answered.ranges):
        if last > SEQUENCE_MAX:
            raise invalid(f"request.answered[{index}].last", f"is {last}; the limit is {SEQUENCE_MAX}")
        if not least <= first <= last:
            raise invalid(
                f"request.answered[{index}]",
                f"is {first} to {last}; ranges must ascend without overlap, above answered_below",
            )
        least = last + 1


def invalid(field: str, problem: str, limit: str = "") -> Refused:
    """Builds an INVALID_ARGUMENT error from a field's name and the rest of the sentence."""
    return Refused(Reason.INVALID_ARGUMENT, f"{field} {problem}", limit=limit, field=field)


def out_of_range(field: str, given: int, rule: str, limit: str = "", *, least: int = 0, most: int) -> Refused:
    """Builds the INVALID_ARGUMENT error for a duration, with the range from which a client can choose another."""
    message = f"{field} is {given}; {rule}"
    return Refused(Reason.INVALID_ARGUMENT, message, limit=limit, field=field, given=given, least=least, most=most)
