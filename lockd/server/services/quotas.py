"""lockd.v1.QuotaService."""

import asyncio
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Any, Literal

from lockd.access.admission import Admission
from lockd.access.authorization import Authority
from lockd.access.caller import Caller
from lockd.access.errors import Reason, Refused
from lockd.access.rules import rule_of
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine.apply import is_in_force
from lockd.machine.versions import QUOTAS
from lockd.server.services.dispatch import Method
from lockd.server.services.locks import answer
from lockd.server.services.translate import Asker, Fields, request
from lockd_client.proto import lockd_pb2 as pb

IN_FORCE_S, LOOK_EVERY_S = 3.0, 0.02
"""How long the first quota waits for the machine version that knows quotas, and how often it looks."""

NEARLY = 0.8
"""From here on a quota is nearly used up."""


class QuotaService:
    def __init__(self, admission: Admission) -> None:
        self._admission = admission

    async def SetQuota(self, message: pb.SetQuotaRequest, caller: Caller) -> Any:  # noqa: N802 - gRPC's name
        """Raises Refused."""
        if message.identity and self._admission.authority.is_open:
            what = "this cluster asks nobody who they are, so no caller has that name; set a quota by prefix"
            raise Refused(Reason.INVALID_ARGUMENT, f"identity is {message.identity!r}: {what}")
        await self._bring_into_force(message, caller)
        return await answer(self._admission, SET_QUOTA, message, caller)

    async def RemoveQuota(self, message: pb.RemoveQuotaRequest, caller: Caller) -> Any:  # noqa: N802 - gRPC's name
        """Raises Refused."""
        if not self._is_in_force:
            self._check(_removed(message, *self._asks(caller)), caller)
            return pb.RemoveQuotaResponse(clock_ms=self._admission.clock_ms)
        return await answer(self._admission, REMOVE_QUOTA, message, caller)

    async def ListQuotas(self, message: pb.ListQuotasRequest, caller: Caller) -> Any:  # noqa: N802 - gRPC's name
        """Raises Refused."""
        if not self._is_in_force:
            self._admission.authority.check_known(caller.credential)
            return pb.ListQuotasResponse(clock_ms=self._admission.clock_ms)
        return await answer(self._admission, LIST_QUOTAS, message, caller)

    # -- the machine version that knows them

    @property
    def _is_in_force(self) -> bool:
        return is_in_force(self._admission.replica.state, c.SetQuota)

    async def _bring_into_force(self, message: pb.SetQuotaRequest, caller: Caller) -> None:
        """The first quota does: until then each node may go back to a lockd that knows none. Raises Refused."""
        if self._is_in_force:
            return
        self._check(_set(message, *self._asks(caller)), caller)
        loop = asyncio.get_running_loop()
        replica, end = self._admission.replica, loop.time() + IN_FORCE_S
        with replica.gate.wanting(QUOTAS):
            while not self._is_in_force:
                older = replica.gate.older(QUOTAS, replica.members.followers)
                if older or loop.time() > end:
                    raise Refused(Reason.OLDER_NODES, _who_is_older(older))
                await asyncio.sleep(LOOK_EVERY_S)

    def _check(self, command: c.SetQuota, caller: Caller) -> None:
        """Raises Refused."""
        admission = self._admission
        admission.authority.check(caller.credential, command)
        rule_of(command).check(command, admission.limits)

    def _asks(self, caller: Caller) -> tuple[c.Call, Asker]:
        admission = self._admission
        return admission.replica.calls.new_call(), Asker(caller.identity, caller.credential, admission.clock_ms)


def _who_is_older(nodes: list[int]) -> str:
    if not nodes:
        return (
            "not every node has said that it knows quotas: start those that are down, and upgrade those that are older"
        )
    whom = f"node {nodes[0]} runs" if len(nodes) == 1 else f"nodes {', '.join(map(str, nodes))} run"
    return f"{whom} an older lockd, which does not know quotas: upgrade all nodes first; nothing was done"


# -- messages


def _set(message: pb.SetQuotaRequest, call: c.Call, asker: Asker) -> c.SetQuota:
    """Raises Refused."""
    bounds = [c.Bound(counts, getattr(message, field)) for counts, field in _FIELDS.items() if message.HasField(field)]
    if not bounds:
        raise Refused(
            Reason.INVALID_ARGUMENT, "holds, waiters and sessions are missing; a quota has one of them or more"
        )
    return _command(message, call, asker, tuple(bounds))


def _removed(message: pb.RemoveQuotaRequest, call: c.Call, asker: Asker) -> c.SetQuota:
    """Raises Refused."""
    return _command(message, call, asker, ())


def _command(message: Any, call: c.Call, asker: Asker, bounds: tuple[c.Bound, ...]) -> c.SetQuota:
    return c.SetQuota(
        call=call,
        request=request(message, call, asker),
        prefix=message.prefix,
        identity=message.identity,
        bounds=bounds,
    )


_FIELDS: dict[c.Counted, Literal["holds", "waiters", "sessions"]] = {
    c.Counted.HOLDS: "holds",
    c.Counted.WAITERS: "waiters",
    c.Counted.SESSIONS: "sessions",
}


def _set_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    return {"quota": next(iter(_quotas(_done(outcome).bounds)), None), "clock_ms": clock_ms}


def _removed_response(outcome: o.Outcome, clock_ms: int) -> Fields:
    return {"removed": _done(outcome).was_there, "clock_ms": clock_ms}


def _done(outcome: o.Outcome) -> o.QuotaSet:
    """Raises Refused."""
    if isinstance(outcome, o.Cancelled):
        raise Refused(Reason.CANCELLED)
    assert isinstance(outcome, o.QuotaSet)
    return outcome


def _listed(outcome: o.Outcome, clock_ms: int) -> Fields:
    assert isinstance(outcome, o.Quotas)
    return {"quotas": list(_quotas(outcome.bounds)), "clock_ms": clock_ms}


def nearly_used(authority: Authority, credential: str) -> list[Fields]:
    """Quotas that this caller may see, as this node has them, with the bounds of which a fifth or less is left. What is
    bound to 0 is meant to be full.
    """
    seen = authority.quotas(credential)
    return list(_quotas(bound for bound in seen if bound.most and bound.used >= NEARLY * bound.most))


def _quotas(bounds: Iterable[o.Used]) -> Iterator[Fields]:
    """One for each prefix and identity, whose bounds stand together."""
    for (prefix, identity), those in groupby(bounds, lambda bound: (bound.prefix, bound.identity)):
        found: Fields = {_FIELDS[bound.counts]: {"most": bound.most, "used": bound.used} for bound in those}
        yield {"prefix": prefix, "identity": identity, **found}


SET_QUOTA = Method(field="", response=pb.SetQuotaResponse, asks=c.SetQuota, command=_set, encode=_set_response)
REMOVE_QUOTA = Method(
    field="", response=pb.RemoveQuotaResponse, asks=c.SetQuota, command=_removed, encode=_removed_response
)
LIST_QUOTAS = Method(
    field="",
    response=pb.ListQuotasResponse,
    asks=c.ListQuotas,
    command=lambda _message, call, _asker: c.ListQuotas(call=call),
    encode=_listed,
)
