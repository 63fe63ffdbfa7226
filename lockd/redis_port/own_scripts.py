"""Carries out the hand-written scripts that recognition.py has recognised, and remembers their digests."""

import re
from collections import OrderedDict
from collections.abc import Mapping
from time import monotonic

from lockd.redis_port.errors import RedisError
from lockd.redis_port.locks import Locks, Target
from lockd.redis_port.lua import Argument
from lockd.redis_port.recognition import Case, Effect, Form, Number, recognise
from lockd.redis_port.resp import Reply, integer

DIGESTS_MAX = 1024

RESEND_S = 5.0
"""A client that gets NOSCRIPT sends the script's text well within this time, if it ever does."""

_DECIMAL = re.compile(rb"-?[0-9]{1,15}(\.[0-9]{1,17})?")


class LearnedScripts:
    """Keeps the forms of the scripts that were used last, by their SHA-1."""

    def __init__(self) -> None:
        self._forms: OrderedDict[str, Form] = OrderedDict()
        self._missed_at: OrderedDict[str, float] = OrderedDict()
        """When each digest was first asked for, if its text has not arrived since."""

    def get(self, digest: str) -> Form | None:
        if form := self._forms.get(digest):
            self._forms.move_to_end(digest)
        return form

    def learn(self, digest: str, text: bytes) -> Form:
        """Returns the form of a script, and remembers it. Raises NotRecognised if it has none."""
        self._missed_at.pop(digest, None)
        form = self._forms[digest] = recognise(text)
        if len(self._forms) > DIGESTS_MAX:
            self._forms.popitem(last=False)
        return form

    def note_miss(self, digest: str) -> bool:
        """Notes a call of an unknown digest. Returns True if clients keep calling it without sending its text."""
        now = monotonic()
        first = self._missed_at.setdefault(digest, now)
        if len(self._missed_at) > DIGESTS_MAX:
            self._missed_at.popitem(last=False)
        return now - first > RESEND_S


class ScriptCall:
    """Binds a script's form to the arguments of one call."""

    def __init__(self, form: Form, tables: Mapping[str, list[bytes]]) -> None:
        """`tables` has KEYS and ARGV. Raises RedisError if an argument is missing, or the TTL is not valid."""
        for argument in form.arguments:
            if not 1 <= argument.index <= len(tables[argument.table]):
                raise RedisError(f"the script reads {argument.table}[{argument.index}], which the call does not have")
        self._form, self._tables = form, tables
        self.key = self._argument(form.key)
        self._value = form.value if isinstance(form.value, bytes) else self._argument(form.value)
        self._ttl_ms = form.ttl.unit_ms * self._amount(form.ttl.amount) if form.ttl else 0
        if form.needs_positive_ttl and self._ttl_ms <= 0:
            raise RedisError("invalid expire time in the script")
        self.takes = form.effects[Case.FREE] is not Effect.NONE
        self.extends = form.effects[Case.OWN] is Effect.EXTEND

    def _argument(self, argument: Argument) -> bytes:
        return self._tables[argument.table][argument.index - 1]

    def _amount(self, amount: Argument | Number | int) -> int:
        if isinstance(amount, int):
            return amount
        if isinstance(amount, Argument):
            return integer(self._argument(amount))
        text = self._argument(amount.argument)
        if not _DECIMAL.fullmatch(text) or not (number := float(text) * amount.factor).is_integer():
            raise RedisError("value is not an integer or out of range")
        return int(number)

    async def run(self, locks: Locks, target: Target) -> Reply:
        result = self._form.results[await self._act(locks, target)]
        return self._argument(result) if isinstance(result, Argument) else result

    async def _act(self, locks: Locks, target: Target) -> Case:
        """Does what the script would, and returns the case that it has met, or one with the same result."""
        effects, results, value = self._form.effects, self._form.results, self._value
        if effects[Case.OWN] is Effect.RELEASE:
            count, is_taken = await locks.release(target, value)
            if count:
                return Case.OWN
            return Case.OTHER if is_taken else Case.FREE
        if self.extends and await locks.expire(target, value, self._ttl_ms):
            return Case.OWN
        if self.takes:
            if await locks.acquire(target, value, self._ttl_ms if effects[Case.FREE] is Effect.TAKE else 0):
                return Case.FREE
            if self.extends or results[Case.OWN] == results[Case.OTHER]:
                return Case.OTHER
        if not self.extends and await locks.has_value(target, value):
            return Case.OWN
        if self.takes or results[Case.FREE] == results[Case.OTHER]:
            return Case.OTHER
        return Case.OTHER if any(await locks.holders(target)) else Case.FREE
