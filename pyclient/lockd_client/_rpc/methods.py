"""Lists the gRPC methods that the client calls, with their paths and message types."""

from dataclasses import dataclass
from typing import Generic, TypeVar

from google.protobuf.message import Message

from lockd_client.proto import lockapi_pb2, lockd_pb2

RequestT = TypeVar("RequestT", bound=Message)
AnswerT = TypeVar("AnswerT", bound=Message)


@dataclass(frozen=True, slots=True, eq=False)
class Method(Generic[RequestT, AnswerT]):
    """A gRPC method. `field` is its field in the Stream's Operation and Result, or empty if it cannot be streamed."""

    path: str
    request: type[RequestT]
    answer: type[AnswerT]
    field: str = ""
    is_slow: bool = False
    """True if a healthy node can take longer than the usual time limit of an attempt."""


_SERVICE = "/lockd.v1.LockService"

LOCK = Method(f"{_SERVICE}/Lock", lockd_pb2.LockRequest, lockd_pb2.LockResponse, "lock")
UNLOCK = Method(f"{_SERVICE}/Unlock", lockd_pb2.UnlockRequest, lockd_pb2.UnlockResponse, "unlock")
CANCEL = Method(f"{_SERVICE}/Cancel", lockd_pb2.CancelRequest, lockd_pb2.CancelResponse, "cancel")
IS_LOCKED = Method(f"{_SERVICE}/IsLocked", lockd_pb2.IsLockedRequest, lockd_pb2.IsLockedResponse, "is_locked")
GET = Method(f"{_SERVICE}/Get", lockd_pb2.GetRequest, lockd_pb2.GetResponse, "get")
LIST = Method(f"{_SERVICE}/List", lockd_pb2.ListRequest, lockd_pb2.ListResponse, "list")
LIST_AWAITED = Method(f"{_SERVICE}/ListAwaited", lockd_pb2.ListAwaitedRequest, lockd_pb2.ListAwaitedResponse)
HISTORY = Method(f"{_SERVICE}/History", lockd_pb2.HistoryRequest, lockd_pb2.HistoryResponse)
REPORT = Method(f"{_SERVICE}/Report", lockd_pb2.ReportRequest, lockd_pb2.ReportResponse, is_slow=True)
RENEW = Method(f"{_SERVICE}/Renew", lockd_pb2.RenewRequest, lockd_pb2.RenewResponse, "renew")
CHECK_TOKEN = Method(f"{_SERVICE}/CheckToken", lockd_pb2.CheckTokenRequest, lockd_pb2.CheckTokenResponse, "check_token")
CONVERT = Method(f"{_SERVICE}/Convert", lockd_pb2.ConvertRequest, lockd_pb2.LockResponse, "convert")
TAKE_OVER = Method(f"{_SERVICE}/TakeOver", lockd_pb2.TakeOverRequest, lockd_pb2.LockResponse, "take_over")
ASK = Method(f"{_SERVICE}/Ask", lockd_pb2.AskRequest, lockd_pb2.AskResponse, "ask")
SET_SIZE = Method(f"{_SERVICE}/SetSize", lockd_pb2.SetSizeRequest, lockd_pb2.SetSizeResponse)
LIST_SIZES = Method(f"{_SERVICE}/ListSizes", lockd_pb2.ListSizesRequest, lockd_pb2.ListSizesResponse)
LIST_RUNS = Method(f"{_SERVICE}/ListRuns", lockd_pb2.ListRunsRequest, lockd_pb2.ListRunsResponse)
LIST_JOBS = Method(
    f"{_SERVICE}/ListPeriodicJobs", lockd_pb2.ListPeriodicJobsRequest, lockd_pb2.ListPeriodicJobsResponse
)
FORGET_RUN = Method(f"{_SERVICE}/ForgetRun", lockd_pb2.ForgetRunRequest, lockd_pb2.ForgetRunResponse)
OPEN_SESSION = Method(
    f"{_SERVICE}/OpenSession", lockd_pb2.OpenSessionRequest, lockd_pb2.OpenSessionResponse, "open_session"
)
KEEP_ALIVE = Method(f"{_SERVICE}/KeepAlive", lockd_pb2.KeepAliveRequest, lockd_pb2.KeepAliveResponse, "keep_alive")
CLOSE_SESSION = Method(
    f"{_SERVICE}/CloseSession", lockd_pb2.CloseSessionRequest, lockd_pb2.CloseSessionResponse, "close_session"
)
RENEWALS = (RENEW, KEEP_ALIVE)
"""The methods that renew leases. They are sent first, so that a burst of lock requests cannot make held locks expire.
"""

STATUS = Method("/lockd.v1.ClusterService/Status", lockd_pb2.StatusRequest, lockd_pb2.StatusResponse, "status")

RESOLVE = Method("/lockd.v1.ClusterService/Resolve", lockd_pb2.ResolveRequest, lockd_pb2.ResolveResponse)
SHORTEN_GRACE = Method(
    "/lockd.v1.ClusterService/ShortenGrace", lockd_pb2.ShortenGraceRequest, lockd_pb2.ShortenGraceResponse
)
TRANSFER = Method("/lockd.v1.ClusterService/Transfer", lockd_pb2.TransferRequest, lockd_pb2.TransferResponse)
BACKUP = Method("/lockd.v1.ClusterService/Backup", lockd_pb2.BackupRequest, lockd_pb2.BackupResponse)  # server stream
CHANGE_MEMBER = Method(
    "/lockd.v1.ClusterService/ChangeMember", lockd_pb2.ChangeMemberRequest, lockd_pb2.ChangeMemberResponse
)

_ACCESS = "/lockd.v1.AccessService"

CREATE_TOKEN = Method(f"{_ACCESS}/CreateToken", lockd_pb2.CreateTokenRequest, lockd_pb2.CreateTokenResponse)
LIST_TOKENS = Method(f"{_ACCESS}/ListTokens", lockd_pb2.ListTokensRequest, lockd_pb2.ListTokensResponse)
REVOKE_TOKEN = Method(f"{_ACCESS}/RevokeToken", lockd_pb2.RevokeTokenRequest, lockd_pb2.RevokeTokenResponse)

_QUOTAS = "/lockd.v1.QuotaService"

SET_QUOTA = Method(f"{_QUOTAS}/SetQuota", lockd_pb2.SetQuotaRequest, lockd_pb2.SetQuotaResponse)
LIST_QUOTAS = Method(f"{_QUOTAS}/ListQuotas", lockd_pb2.ListQuotasRequest, lockd_pb2.ListQuotasResponse)
REMOVE_QUOTA = Method(f"{_QUOTAS}/RemoveQuota", lockd_pb2.RemoveQuotaRequest, lockd_pb2.RemoveQuotaResponse)

_REGISTRY = "/lockd.v1.RegistryService"

REGISTER = Method(f"{_REGISTRY}/Register", lockd_pb2.RegisterRequest, lockd_pb2.RegisterResponse)
UNREGISTER = Method(f"{_REGISTRY}/Unregister", lockd_pb2.UnregisterRequest, lockd_pb2.UnregisterResponse)
LIST_REGISTERED = Method(
    f"{_REGISTRY}/ListRegistered", lockd_pb2.ListRegisteredRequest, lockd_pb2.ListRegisteredResponse
)

WATCH = Method(f"{_SERVICE}/Watch", lockd_pb2.WatchRequest, lockd_pb2.WatchResponse)  # server stream
STREAM = Method(f"{_SERVICE}/Stream", lockd_pb2.StreamRequest, lockd_pb2.StreamResponse)  # bidirectional

LOCK_BY_NAME = Method("/lockapi.Locking/Lock", lockapi_pb2.LockName, lockapi_pb2.LockResult)
UNLOCK_BY_NAME = Method("/lockapi.Locking/Unlock", lockapi_pb2.LockName, lockapi_pb2.LockResult)
IS_LOCKED_BY_NAME = Method("/lockapi.Locking/IsLocked", lockapi_pb2.LockName, lockapi_pb2.LockState)

LOCAL = frozenset({STATUS, LIST_AWAITED, HISTORY, REPORT, TRANSFER, RESOLVE, SHORTEN_GRACE})
"""The methods that a node answers from its own state or that concern only the nodes, and so follow no release."""
