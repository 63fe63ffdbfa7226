"""Validates the arguments of a lock object, and builds its requests from them."""

import math
from collections.abc import Mapping
from datetime import timedelta
from typing import Any

from lockd_client._arguments import build, milliseconds, seconds, wrong_type
from lockd_client._holds.lock_items import (
    Items,
    pair_of,
    want_message,
)
from lockd_client._rpc import translate
from lockd_client._rpc.calls import Flow as Flow
from lockd_client._rpc.calls import default_owner
from lockd_client._schedules.run_spec import RunSpec
from lockd_client.errors import (
    InvalidArgument,
)
from lockd_client.proto import lockd_pb2

FOREVER_MS = -1
"""The value of `wait_ms` that means no time limit."""
WAIT_MS_MAX = 2**63 - 1


class LockSpec:
    """The validated arguments of a lock object, from which its requests are built.

    `names` has the items to acquire, and is empty if the hold comes from a `ticket` instead. `ttl` is ignored for a
    hold in a session. The constructor raises InvalidArgument if an argument has the wrong type or sign.
    """

    has_slots = False
    at_least = 0.0
    run: RunSpec | None = None
    is_ticket = False
    """Whether the caller may pass the hold's token to `take_over()`, because it does not renew the hold itself."""
    outlasts_outages = False
    """Whether even a wait without a time limit outlasts an outage that began before it (see `retry_window.py`)."""
    needs_contact = True
    """Whether a wait fails after the client's timeout if the client has never reached a node."""
    wait_for_release = True
    """Whether a release waits for the cluster's response, unless its caller says otherwise."""
    expected_name: str | None = None
    """A name that the `ticket` must hold."""

    def __init__(
        self,
        *,
        names: Items,
        ttl: float | timedelta,
        owner: str | None = None,
        reason: str = "",
        metadata: Mapping[str, str] | None = None,
        lock_delay: float | timedelta = 0.0,
        reentrant: bool = False,
        ticket: int = 0,
    ) -> None:
        self.items, self.ttl, self.reentrant, self.ticket = names, seconds(ttl, "ttl"), reentrant, ticket
        self.aliases: dict[str, str] = {}
        """The names by which errors call arguments that the user passed under another name."""
        self._owner, self._metadata = owner, metadata
        plain = names[0] if len(names) == 1 and isinstance(names[0], tuple) else None
        name, shared = plain or ("", False)
        if name is None:
            raise wrong_type("name", "a str", name)
        self._template = build(
            lockd_pb2.LockRequest,
            name=name,
            mode=translate.mode_message(shared),
            ttl_ms=milliseconds(self.ttl),
            owner=owner or "",
            reason=reason,
            reentrant=reentrant,
            lock_delay_ms=milliseconds(seconds(lock_delay, "lock_delay")) if lock_delay != 0 else 0,
        )
        if plain is None:
            self._set_wants([want_message(item) for item in names])
        if metadata:
            self.message()  # reports invalid metadata now, not at the first acquire

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"_metadata": dict(self._metadata or {})}  # Not every Mapping can be pickled.

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        if "is_patient" in state:  # Releases up to 0.10 pickled it under this name.
            self.outlasts_outages = vars(self).pop("is_patient")

    @property
    def names(self) -> tuple[tuple[str, bool], ...]:
        """The `(name, shared)` pair of each item."""
        return tuple(map(pair_of, self.items))

    def set_ttl(self, ttl: float) -> None:
        """Changes the TTL of later requests."""
        self.ttl = ttl
        self._template.ttl_ms = milliseconds(ttl)

    def hold_at_least(self, duration: float | timedelta, *, has_session: bool) -> None:
        """Sets the minimum time of a hold, which needs a lease of its own."""
        self.at_least = seconds(duration, "at_least")
        if self.at_least and (has_session or self.reentrant or not self.ttl):
            raise InvalidArgument("at_least requires a ttl, and no session or reentrant")

    def set_wait_for_release(self, wait: bool) -> None:
        """Sets the option `wait_for_release`. Call this after `hold_at_least()`."""
        self.check_release(wait, "wait_for_release", has_run=False)
        self.wait_for_release = wait

    def check_release(self, wait: object, name: str, *, has_run: bool) -> None:
        """Raises InvalidArgument unless the argument `name` can say whether a release waits for its response."""
        if not isinstance(wait, bool):
            raise wrong_type(name, "True or False", wait)
        if not wait and (has_run or self.run):
            raise InvalidArgument(
                f"{name}=False cannot be used with a run record, because only the response confirms the record"
            )
        if not wait and self.at_least:
            raise InvalidArgument(f"{name}=False cannot be used with at_least, whose lock outlasts its release")

    def _set_wants(self, wants: list[lockd_pb2.Want]) -> None:
        template = self._template
        self.has_slots = any(want.take for want in wants)
        if len(wants) == 1:  # A node's errors then name the argument, and not an item of a list.
            (want,) = wants
            template.name, template.mode, template.take, template.slots = want.name, want.mode, want.take, want.slots
        else:
            template.wants.extend(wants)

    def message(self, session_id: int = 0, agent: str = "", wait: float = 0.0) -> lockd_pb2.LockRequest:
        """Builds the request for one attempt to acquire the lock, which may wait for `wait` seconds."""
        message = lockd_pb2.LockRequest()
        message.CopyFrom(self._template)
        if self._owner is None:
            message.owner = default_owner()
        if self._metadata:
            message.MergeFrom(build(lockd_pb2.LockRequest, metadata=self._metadata))
        if session_id:
            message.session_id, message.ttl_ms, message.global_agent = session_id, 0, True
        message.agent, message.in_use = agent, not self.is_ticket
        if self.run:
            self.run.write(message)
        if wait:
            message.wait_ms = FOREVER_MS if wait == math.inf else min(milliseconds(wait), WAIT_MS_MAX)
        return message
