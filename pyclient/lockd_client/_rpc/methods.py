"""Lists the gRPC methods that the client calls, with their paths, their message types and when to repeat them."""

from dataclasses import dataclass

from google.protobuf.message import Message

from lockd_client._rpc.retry import Repeat
from lockd_client.proto import lockapi_pb2
from lockd_client.proto import lockd_pb2 as pb


@dataclass(frozen=True, slots=True, eq=False)
class Method[RequestT: Message, AnswerT: Message]:
    """A gRPC method. `field` is its field in the Stream's Operation and Result, or empty if it cannot be streamed."""

    path: str
    request: type[RequestT]
    answer: type[AnswerT]
    repeat: Repeat = Repeat.ONCE
    field: str = ""
    is_slow: bool = False
    """True if a healthy node can be too busy with the call to answer pings."""


_SERVICE = "/lockd.v1.LockService"

LOCK = Method(f"{_SERVICE}/Lock", pb.LockRequest, pb.LockResponse, Repeat.BY_ID, "lock")
UNLOCK = Method(f"{_SERVICE}/Unlock", pb.UnlockRequest, pb.UnlockResponse, Repeat.BY_ID, "unlock")
CANCEL = Method(f"{_SERVICE}/Cancel", pb.CancelRequest, pb.CancelResponse, Repeat.SAFE, "cancel")
IS_LOCKED = Method(f"{_SERVICE}/IsLocked", pb.IsLockedRequest, pb.IsLockedResponse, Repeat.READ, "is_locked")
GET = Method(f"{_SERVICE}/Get", pb.GetRequest, pb.GetResponse, Repeat.READ, "get")
LIST = Method(f"{_SERVICE}/List", pb.ListRequest, pb.ListResponse, Repeat.READ, "list")
LIST_AWAITED = Method(f"{_SERVICE}/ListAwaited", pb.ListAwaitedRequest, pb.ListAwaitedResponse, Repeat.READ)
HISTORY = Method(f"{_SERVICE}/History", pb.HistoryRequest, pb.HistoryResponse, Repeat.READ)
REPORT = Method(f"{_SERVICE}/Report", pb.ReportRequest, pb.ReportResponse, Repeat.READ, is_slow=True)
RENEW = Method(f"{_SERVICE}/Renew", pb.RenewRequest, pb.RenewResponse, Repeat.SAFE, "renew")
CHECK_TOKEN = Method(f"{_SERVICE}/CheckToken", pb.CheckTokenRequest, pb.CheckTokenResponse, Repeat.READ, "check_token")
CONVERT = Method(f"{_SERVICE}/Convert", pb.ConvertRequest, pb.LockResponse, Repeat.BY_ID, "convert")
TAKE_OVER = Method(f"{_SERVICE}/TakeOver", pb.TakeOverRequest, pb.LockResponse, Repeat.BY_ID, "take_over")
ASK = Method(f"{_SERVICE}/Ask", pb.AskRequest, pb.AskResponse, Repeat.SAFE, "ask")
SET_SIZE = Method(f"{_SERVICE}/SetSize", pb.SetSizeRequest, pb.SetSizeResponse, Repeat.BY_ID)
LIST_SIZES = Method(f"{_SERVICE}/ListSizes", pb.ListSizesRequest, pb.ListSizesResponse, Repeat.READ)
LIST_RUNS = Method(f"{_SERVICE}/ListRuns", pb.ListRunsRequest, pb.ListRunsResponse, Repeat.READ)
LIST_JOBS = Method(f"{_SERVICE}/ListPeriodicJobs", pb.ListPeriodicJobsRequest, pb.ListPeriodicJobsResponse, Repeat.READ)
FORGET_RUN = Method(f"{_SERVICE}/ForgetRun", pb.ForgetRunRequest, pb.ForgetRunResponse, Repeat.BY_ID)
DECLARE_JOBS = Method(f"{_SERVICE}/DeclareJobs", pb.DeclareJobsRequest, pb.DeclareJobsResponse, Repeat.SAFE)
KEEP_OUTPUT = Method(f"{_SERVICE}/KeepOutput", pb.KeepOutputRequest, pb.KeepOutputResponse, Repeat.SAFE)
GET_OUTPUT = Method(f"{_SERVICE}/GetOutput", pb.GetOutputRequest, pb.GetOutputResponse, Repeat.READ)
CANCEL_RUN = Method(f"{_SERVICE}/CancelRun", pb.CancelRunRequest, pb.CancelRunResponse, Repeat.BY_ID)
PAUSE_JOB = Method(f"{_SERVICE}/PauseJob", pb.PauseJobRequest, pb.PauseJobResponse, Repeat.BY_ID)
RESUME_JOB = Method(f"{_SERVICE}/ResumeJob", pb.ResumeJobRequest, pb.ResumeJobResponse, Repeat.BY_ID)
OPEN_SESSION = Method(
    f"{_SERVICE}/OpenSession", pb.OpenSessionRequest, pb.OpenSessionResponse, Repeat.BY_ID, "open_session"
)
KEEP_ALIVE = Method(f"{_SERVICE}/KeepAlive", pb.KeepAliveRequest, pb.KeepAliveResponse, Repeat.SAFE, "keep_alive")
CLOSE_SESSION = Method(
    f"{_SERVICE}/CloseSession", pb.CloseSessionRequest, pb.CloseSessionResponse, Repeat.SAFE, "close_session"
)
RENEWALS = (RENEW, KEEP_ALIVE)
"""The methods that renew leases. They are sent first, so that a burst of lock requests cannot make held locks expire.
"""

STOPS = (UNLOCK, CANCEL_RUN)
"""The methods that can tell a holder to stop. They are repeated for as long as their outcome is STOPPING."""

_CLUSTER = "/lockd.v1.ClusterService"

STATUS = Method(f"{_CLUSTER}/Status", pb.StatusRequest, pb.StatusResponse, Repeat.READ, "status")
# The next three count as reads, because repeating them is harmless.
RESOLVE = Method(f"{_CLUSTER}/Resolve", pb.ResolveRequest, pb.ResolveResponse, Repeat.READ)
SHORTEN_GRACE = Method(f"{_CLUSTER}/ShortenGrace", pb.ShortenGraceRequest, pb.ShortenGraceResponse, Repeat.READ)
TRANSFER = Method(f"{_CLUSTER}/Transfer", pb.TransferRequest, pb.TransferResponse, Repeat.READ)
BACKUP = Method(f"{_CLUSTER}/Backup", pb.BackupRequest, pb.BackupResponse, Repeat.READ)  # server stream
CHANGE_MEMBER = Method(f"{_CLUSTER}/ChangeMember", pb.ChangeMemberRequest, pb.ChangeMemberResponse, Repeat.SAFE)

_ACCESS = "/lockd.v1.AccessService"

CREATE_TOKEN = Method(f"{_ACCESS}/CreateToken", pb.CreateTokenRequest, pb.CreateTokenResponse, Repeat.BY_ID)
LIST_TOKENS = Method(f"{_ACCESS}/ListTokens", pb.ListTokensRequest, pb.ListTokensResponse, Repeat.READ)
REVOKE_TOKEN = Method(f"{_ACCESS}/RevokeToken", pb.RevokeTokenRequest, pb.RevokeTokenResponse, Repeat.SAFE)

_QUOTAS = "/lockd.v1.QuotaService"

SET_QUOTA = Method(f"{_QUOTAS}/SetQuota", pb.SetQuotaRequest, pb.SetQuotaResponse, Repeat.BY_ID)
LIST_QUOTAS = Method(f"{_QUOTAS}/ListQuotas", pb.ListQuotasRequest, pb.ListQuotasResponse, Repeat.READ)
REMOVE_QUOTA = Method(f"{_QUOTAS}/RemoveQuota", pb.RemoveQuotaRequest, pb.RemoveQuotaResponse, Repeat.BY_ID)

_REGISTRY = "/lockd.v1.RegistryService"

REGISTER = Method(f"{_REGISTRY}/Register", pb.RegisterRequest, pb.RegisterResponse, Repeat.SAFE)
UNREGISTER = Method(f"{_REGISTRY}/Unregister", pb.UnregisterRequest, pb.UnregisterResponse, Repeat.SAFE)
LIST_REGISTERED = Method(
    f"{_REGISTRY}/ListRegistered", pb.ListRegisteredRequest, pb.ListRegisteredResponse, Repeat.READ
)

WATCH = Method(f"{_SERVICE}/Watch", pb.WatchRequest, pb.WatchResponse, Repeat.READ)  # server stream
STREAM = Method(f"{_SERVICE}/Stream", pb.StreamRequest, pb.StreamResponse, Repeat.ONCE)  # bidirectional

LOCK_BY_NAME = Method("/lockapi.Locking/Lock", lockapi_pb2.LockName, lockapi_pb2.LockResult, Repeat.ONCE)
UNLOCK_BY_NAME = Method("/lockapi.Locking/Unlock", lockapi_pb2.LockName, lockapi_pb2.LockResult, Repeat.ONCE)
IS_LOCKED_BY_NAME = Method("/lockapi.Locking/IsLocked", lockapi_pb2.LockName, lockapi_pb2.LockState, Repeat.READ)

LOCAL = frozenset({STATUS, LIST_AWAITED, HISTORY, REPORT, TRANSFER, RESOLVE, SHORTEN_GRACE})
"""The methods that a node answers from its own state or that concern only the nodes, and so follow no release."""
