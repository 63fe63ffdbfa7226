"""The call that changes who is a member of the cluster."""

from lockd_client._core.retry import Repeat
from lockd_client._rpc import methods
from lockd_client._rpc.arguments import build
from lockd_client._rpc.calls import Call
from lockd_client.proto import lockd_pb2
from lockd_client.values import MemberChange


def change(node_id: int, *, lets_in: bool, endpoint: str = "") -> Call[MemberChange]:
    message = build(
        lockd_pb2.ChangeMemberRequest, node_id=node_id, change=lockd_pb2.LET_IN if lets_in else lockd_pb2.REMOVE
    )
    return Call(
        method=methods.CHANGE_MEMBER,
        message=message,
        decode=lambda answer, _: MemberChange(refused=answer.refused, is_passing=answer.passing),
        repeat=Repeat.SAFE,
        endpoint=endpoint,
    )
