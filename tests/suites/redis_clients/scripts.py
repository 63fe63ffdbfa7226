"""Checks that no script is taken for one that does something else, with seeded changes to each form.

Every changed script that lockd accepts must get the same reply from a real Redis, and leave the same keys there.
"""

import contextlib
import random
from collections.abc import Iterator
from typing import Any

import redis

from lockd.redis_port.lua import NotRecognised
from lockd.redis_port.recognition import recognise
from tests.redis_port.lock_scripts import SCRIPTS, changed
from tests.suites.redis_clients.nodes import HOST

NUMBER = 5_000_000
"""The TTL argument, in milliseconds. A script that takes it for seconds gets a thousandth of it."""

HELD_S = 1_000
ROUNDING_S = 100
"""TTLs are compared to this precision, so that a stall of the machine does not matter."""


def _states(value: bytes) -> Iterator[tuple[bytes | None, int | None]]:
    """Yields the values and TTLs with which a script's key starts."""
    yield from ((None, None), (value, None))
    yield from ((each, HELD_S) for each in {value, b"another", b"mine", b"third", b"second"})


def _run(server: Any, text: bytes, keys: list[str], arguments: list[object], start: tuple[Any, Any]) -> list[Any]:
    """Returns a script's reply, and the value and rough TTL of each key afterwards. All keys start the same.

    The three steps are sent apart, because a stalled node refuses a write that is older than the lock it finds.
    """
    pipeline = server.pipeline(transaction=False)
    for key in dict.fromkeys(keys) if start[0] is not None else ():
        pipeline.set(key, start[0], nx=True, ex=start[1])
    assert all(pipeline.execute())
    pipeline.eval(text, 2, *keys[:2], *arguments)
    for key in keys:
        pipeline.get(key).ttl(key)
    reply, *after = pipeline.execute(raise_on_error=False)
    server.delete(*keys)
    return [reply, after[::2], [ttl if ttl < 0 else round(ttl / ROUNDING_S) for ttl in after[1::2]]]


def _compare(real: Any, ours: Any, text: bytes) -> bool:
    """Returns False if lockd refuses the call of a script that it has recognised, as it does without an argument."""
    form = recognise(text)
    is_in_seconds = form.ttl is not None and (form.ttl.unit_ms > 1 or getattr(form.ttl.amount, "factor", 1) > 1)
    keys = ["first", "second"]
    arguments: list[Any] = ["mine", NUMBER // 1000 if is_in_seconds else NUMBER, "third"]
    tables = {"KEYS": keys, "ARGV": arguments}
    if any(not 1 <= each.index <= len(tables[each.table]) for each in form.arguments):
        assert isinstance(_run(ours, text, keys, arguments, (None, None))[0], redis.ResponseError), text
        return False
    value = (
        form.value if isinstance(form.value, bytes) else str(tables[form.value.table][form.value.index - 1]).encode()
    )
    if form.key.table == "ARGV":
        keys = [*keys, str(arguments[form.key.index - 1])]
    for start in _states(value):
        found = _run(ours, text, keys, arguments, start)
        if isinstance(found[0], redis.ResponseError):
            assert str(found[0]).startswith("REFUSED"), (text, found)
            assert found[1] == [start[0]] * len(keys), f"{text!r} failed, but left {found}"
            return False
        expected = _run(real, text, keys, arguments, start)
        if _has_short_ttl(form.ttl):
            del expected[1:], found[1:]
        assert found == expected, f"with {start}, {text!r} gave {expected} in Redis, and {found} in lockd"
    return True


def _has_short_ttl(ttl: Any) -> bool:
    """Returns whether a script has a constant TTL so short that its key may be gone before it is read."""
    return ttl is not None and isinstance(ttl.amount, int) and 0 < ttl.amount * ttl.unit_ms <= 3_000


def compare_changed(redis_port: int, lockd_port: int, seed: int, count: int) -> str:
    """Compares each form and `count` changed scripts, and returns a summary."""
    generator = random.Random(seed)
    texts = sorted({changed(generator.choice(SCRIPTS), generator) for _ in range(count)})
    recognised = same = 0
    with redis.Redis(HOST, redis_port) as real, redis.Redis(HOST, lockd_port) as ours:
        for script in SCRIPTS:
            assert _compare(real, ours, script.encode()), script
        for text in texts:
            with contextlib.suppress(NotRecognised):
                same += _compare(real, ours, text)
                recognised += 1
    assert same, "no changed script was compared"
    return (
        f"of {len(texts)} changed scripts, {len(texts) - recognised} were not recognised, {same} did the same as in "
        f"Redis, and {recognised - same} were refused for their arguments"
    )
