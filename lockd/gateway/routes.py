"""The routes of the HTTP API, which map an HTTP method and a path to a gRPC method."""

from typing import Any, NamedTuple


class Route(NamedTuple):
    """Exposes one gRPC method over HTTP, and holds the facts about it that the OpenAPI document needs."""

    verb: str
    path: str
    service: str
    call: str
    field: str = ""
    """The request field whose value follows `path` after a slash. `process/id` names two such fields."""
    suffix: str = ""
    """The part of the path that follows the field, such as `/retry`."""
    errors: tuple[int, ...] = ()
    """The error statuses of this route, in addition to those that any request can get."""
    example: dict[str, Any] | None = None
    """An example body for a POST. Swagger UI starts from it, because most requests need only a few fields."""
    is_large: bool = False
    """True if a response can have so many elements that converting it to JSON at once would delay other calls."""

    @property
    def template(self) -> str:
        """The path in OpenAPI's notation, such as `/v1/locks/{name}`."""
        placeholders = "/".join(f"{{{field}}}" for field in self.fields)
        return f"{self.path}/{placeholders}{self.suffix}" if placeholders else self.path

    @property
    def fields(self) -> tuple[str, ...]:
        """The names of the request fields that are taken from the path."""
        return tuple(self.field.split("/")) if self.field else ()


_LOCK = {"name": "nightly-report", "ttlMs": 60_000, "owner": "me", "reason": "tried in a browser"}
_CANCEL = {"request": {"id": "bXktZmlyc3QtcmVxdWVzdA==", "notAfterMs": "240000"}}
_CONVERT = {"token": "17", "wants": [{"name": "nightly-report", "mode": "SHARED"}]}
_TAKE_OVER = {"token": "17", "ttlMs": 60_000, "owner": "worker"}
_ASK = {"token": "17", "reason": "deploy at 14:00", "owner": "me"}
_QUOTA = {"prefix": "ci/", "holds": 500, "waiters": 200}
_TOKEN = {"name": "ci", "role": "LOCK", "prefixes": ["ci/"], "secretSha256": f"{'A' * 43}="}

DIAGNOSIS = Route("GET", "/v1/diagnosis", "ClusterService", "Diagnose")

ROUTES = (
    Route("POST", "/v1/lock", "LockService", "Lock", errors=(409, 410), example=_LOCK),
    Route("POST", "/v1/unlock", "LockService", "Unlock", errors=(409,), example={"token": "17"}),
    Route("POST", "/v1/cancel", "LockService", "Cancel", errors=(409,), example=_CANCEL),
    Route("POST", "/v1/renew", "LockService", "Renew", errors=(409,), example={"token": "17", "ttlMs": 60_000}),
    Route("POST", "/v1/convert", "LockService", "Convert", errors=(409,), example=_CONVERT),
    Route("POST", "/v1/take-over", "LockService", "TakeOver", errors=(409, 410), example=_TAKE_OVER),
    Route("POST", "/v1/ask", "LockService", "Ask", errors=(409,), example=_ASK),
    Route("POST", "/v1/sizes", "LockService", "SetSize", errors=(409,), example={"name": "gpu", "size": 8}),
    Route("GET", "/v1/sizes", "LockService", "ListSizes", is_large=True),
    Route("GET", "/v1/runs", "LockService", "ListRuns", is_large=True),
    Route("DELETE", "/v1/runs", "LockService", "ForgetRun", errors=(409,)),
    Route("GET", "/v1/periodic-jobs", "LockService", "ListPeriodicJobs", is_large=True),
    Route("GET", "/v1/is-locked", "LockService", "IsLocked"),
    Route("GET", "/v1/check-token", "LockService", "CheckToken"),
    Route("GET", "/v1/locks", "LockService", "List", is_large=True),
    Route("GET", "/v1/locks", "LockService", "Get", "name", is_large=True),
    Route("GET", "/v1/awaited", "LockService", "ListAwaited", is_large=True),
    Route("GET", "/v1/search", "LockService", "Search", is_large=True),
    Route("GET", "/v1/history", "LockService", "History", is_large=True),
    Route("GET", "/v1/report", "LockService", "Report", is_large=True),
    Route("GET", "/v1/timeline", "LockService", "Timeline", is_large=True),
    Route("GET", "/v1/blockers", "LockService", "Blockers", is_large=True),
    Route("GET", "/v1/activity", "LockService", "Activity", is_large=True),
    Route("GET", "/v1/watch", "LockService", "Watch", errors=(410,)),
    Route(
        "POST", "/v1/sessions", "LockService", "OpenSession", errors=(409,), example={"ttlMs": 60_000, "owner": "me"}
    ),
    Route("GET", "/v1/sessions", "LockService", "ListSessions", is_large=True),
    Route("POST", "/v1/sessions", "LockService", "KeepAlive", "session_id", "/keep-alive", errors=(410,), example={}),
    Route("DELETE", "/v1/sessions", "LockService", "CloseSession", "session_id", errors=(410,)),
    Route("GET", "/v1/status", "ClusterService", "Status"),
    DIAGNOSIS,
    Route("POST", "/v1/transfer", "ClusterService", "Transfer", errors=(409,), example={"toNode": 2}),
    Route("POST", "/v1/grace", "ClusterService", "ShortenGrace", example={"remainingMs": 600000}),
    Route("POST", "/v1/members", "ClusterService", "ChangeMember", example={"nodeId": 4, "change": "LET_IN"}),
    Route("POST", "/v1/resolve", "ClusterService", "Resolve", example={"keepNode": 1}),
    Route("POST", "/v1/registry", "RegistryService", "Register", example={"kind": "CLIENT", "name": "me"}),
    Route("GET", "/v1/registry", "RegistryService", "ListRegistered", is_large=True),
    Route("DELETE", "/v1/registry", "RegistryService", "Unregister", "id"),
    Route("POST", "/v1/quotas", "QuotaService", "SetQuota", errors=(409,), example=_QUOTA),
    Route("GET", "/v1/quotas", "QuotaService", "ListQuotas", is_large=True),
    Route("DELETE", "/v1/quotas", "QuotaService", "RemoveQuota", errors=(409,)),
    Route("POST", "/v1/tokens", "AccessService", "CreateToken", errors=(409,), example=_TOKEN),
    Route("GET", "/v1/tokens", "AccessService", "ListTokens", is_large=True),
    Route("DELETE", "/v1/tokens", "AccessService", "RevokeToken", "token_id"),
)
"""The routes of lockd.v1. Two methods are left to gRPC: Stream, because each HTTP call is a request of its own, and
Backup, whose chunks `lockd backup` assembles into a file.
"""
