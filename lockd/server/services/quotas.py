"""Implements QuotaService, which sets, removes and lists quotas."""

from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Any, Literal

from lockd.access.admission import Admission
from lockd.access.authorization import AccessPolicy
from lockd.machine import commands as c
from lockd.machine import outcomes as o
from lockd.machine.quotas import QUOTA_MAX
from lockd.server.services.translate import Fields, RequestContext, request
from lockd.server.services.unary import Method, answer
from lockd.serving.caller import Caller
from lockd.serving.errors import Reason, Refused
from lockd_client.proto import lockd_pb2 as pb

WARNING_FRACTION = 0.8
"""Status reports a quota as nearly exhausted once this fraction of a limit is used."""


async def serve_set_quota(admission: Admission, method: Method, message: pb.SetQuotaRequest, caller: Caller) -> Any:
    """Sets a quota. Raises Refused if it names an identity although authentication is disabled."""
    if message.identity and admission.policy.is_open:
        problem = "authentication is disabled, so no caller has that name; set a quota by prefix"
        raise Refused(Reason.INVALID_ARGUMENT, f"identity is {message.identity!r}: {problem}")
    return await answer(admission, method, message, caller)


def set_quota(message: pb.SetQuotaRequest, call: c.CallId, context: RequestContext) -> c.SetQuota:
    """Converts a SetQuota request into its command. Raises Refused if the request sets no limit."""
    bounds = [
        c.QuotaLimit(counts, getattr(message, field)) for counts, field in _FIELDS.items() if message.HasField(field)
    ]
    if not bounds:
        raise Refused(
            Reason.INVALID_ARGUMENT, "holds, waiters, sessions and runs are missing; a quota requires at least one"
        )
    return _command(message, call, context, tuple(bounds))


def remove_quota(message: pb.RemoveQuotaRequest, call: c.CallId, context: RequestContext) -> c.SetQuota:
    """Converts a RemoveQuota request into a SetQuota command without limits."""
    return _command(message, call, context, ())


def list_quotas(_message: pb.ListQuotasRequest, call: c.CallId, _context: RequestContext) -> c.ListQuotas:
    return c.ListQuotas(call=call)


def _command(message: Any, call: c.CallId, context: RequestContext, bounds: tuple[c.QuotaLimit, ...]) -> c.SetQuota:
    return c.SetQuota(
        call=call,
        request=request(message, call, context),
        prefix=message.prefix,
        identity=message.identity,
        bounds=bounds,
    )


_FIELDS: dict[c.QuotaResource, Literal["holds", "waiters", "sessions", "runs"]] = {
    c.QuotaResource.HOLDS: "holds",
    c.QuotaResource.WAITERS: "waiters",
    c.QuotaResource.SESSIONS: "sessions",
    c.QuotaResource.RUNS: "runs",
}


def set_quota_response(outcome: o.QuotaSet, clock_ms: int) -> Fields:
    return {"quota": next(_quotas(outcome.bounds), None), "clock_ms": clock_ms}


def remove_quota_response(outcome: o.QuotaSet, clock_ms: int) -> Fields:
    return {"removed": outcome.was_there, "clock_ms": clock_ms}


def list_quotas_response(outcome: o.Quotas, clock_ms: int) -> Fields:
    return {"quotas": list(_quotas(outcome.bounds)), "clock_ms": clock_ms}


def nearly_used(policy: AccessPolicy, credential: str) -> list[Fields]:
    """Returns the quotas visible to this caller, each with only those limits that are nearly exhausted.

    A limit of 0 is left out, because it is meant to be full.
    """
    seen = policy.quotas(credential)
    return list(_quotas(bound for bound in seen if bound.most and bound.used >= WARNING_FRACTION * bound.most))


def _quotas(bounds: Iterable[o.QuotaUsage]) -> Iterator[Fields]:
    """Groups consecutive limits that have the same prefix and identity into the fields of one Quota message.

    A limit of QUOTA_MAX is left out, because setting that is the way to remove one limit of several.
    """
    for (prefix, identity), limits in groupby(bounds, lambda bound: (bound.prefix, bound.identity)):
        kept = (bound for bound in limits if bound.most < QUOTA_MAX)
        found: Fields = {_FIELDS[bound.counts]: {"most": bound.most, "used": bound.used} for bound in kept}
        yield {"prefix": prefix, "identity": identity, **found}
