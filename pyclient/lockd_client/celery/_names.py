"""Turns the arguments of a task into valid lock names."""

import copyreg
import hashlib
import inspect
import json
import pickle
import re
from typing import Any

from kombu.utils import json as kombu_json

DIGEST_BYTES = 16
NAME_BYTES = 512
REASON_BYTES = 512
PICKLE_PROTOCOL = 4
_INVALID = re.compile("[\x00-\x1f\x7f-\x9f\ud800-\udfff]")


def fitted(text: str, limit: int = NAME_BYTES) -> str:
    """Returns the text itself if lockd accepts it, and otherwise its beginning followed by a hash."""
    printable = _INVALID.sub("?", text)
    if printable == text and len(text.encode()) <= limit:
        return text
    ending = f"~{_hash(text)}"
    return printable.encode()[: limit - len(ending)].decode(errors="ignore") + ending


def digest(arguments: object) -> str:
    """Returns a hash that is the same for equal arguments in every process."""
    try:
        # The round trip makes a sender's tuples and integer keys look as they do in the worker.
        return _hash(json.dumps(json.loads(kombu_json.dumps(arguments)), sort_keys=True))
    except TypeError, ValueError:  # The task uses another serializer, or has a default that is never sent.
        return exact_digest(arguments)


def exact_digest(arguments: object) -> str:
    """Returns a hash that also tells apart what JSON cannot, such as the keys 1 and "1"."""
    return _hash(_describe(arguments, ()))


def is_changed_by_json(value: object) -> bool:
    """Returns whether JSON accepts a value, but turns it into a different one."""
    try:
        return exact_digest(kombu_json.loads(kombu_json.dumps(value))) != exact_digest(value)
    except TypeError, ValueError:
        return False


def _describe(value: Any, parents: tuple[int, ...]) -> str:
    """Describes the content of a value. Its pickle would also depend on the order of sets and on shared references."""
    if value is None or type(value) in (bool, int, float, str, bytes):
        return repr(value)
    if id(value) in parents:
        return f"<cycle {parents.index(id(value))}>"
    parents = (*parents, id(value))
    if type(value) in (list, tuple):
        return f"{type(value).__name__}[{','.join(_describe(each, parents) for each in value)}]"
    if type(value) in (dict, set, frozenset):
        items = value.items() if isinstance(value, dict) else value
        return f"{type(value).__name__}({','.join(sorted(_describe(each, parents) for each in items))})"
    if inspect.isclass(value) or inspect.isfunction(value):
        return f"{value.__module__}.{value.__qualname__}"
    return f"<{_describe(_parts(value), parents)}>"


def _parts(value: Any) -> object:
    """Returns the values from which pickle would rebuild an object."""
    reducer = copyreg.dispatch_table.get(type(value))
    try:
        parts = reducer(value) if reducer else value.__reduce_ex__(PICKLE_PROTOCOL)
    except TypeError, pickle.PicklingError:
        return repr(value)
    if isinstance(parts, str):
        return [getattr(value, "__module__", ""), parts]
    return [*parts[:3], *(list(items or ()) for items in parts[3:5])]


def _hash(text: str) -> str:
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=DIGEST_BYTES).hexdigest()
