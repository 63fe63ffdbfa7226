"""Refuses HTTP requests for their caller's role or their size, before the costly conversion of their JSON."""

from lockd.access.admission import Admission
from lockd.access.caller import Caller
from lockd.gateway import messages
from lockd.machine.commands import Role
from lockd.server.services.dispatch import ACCESS_METHODS, METHODS, REGISTRY_METHODS
from lockd.server.services.quotas import SET_QUOTA
from lockd.server.services.sizes import SET_SIZE

_METHODS = METHODS | ACCESS_METHODS | REGISTRY_METHODS | {"SetQuota": SET_QUOTA, "SetSize": SET_SIZE}

ROLES = {name: method.rule.role for name, method in _METHODS.items()} | {
    "Resolve": Role.ADMIN,
    "Transfer": Role.ADMIN,
    "ShortenGrace": Role.ADMIN,
    "ChangeMember": Role.ADMIN,
}
"""The lowest role that may make each call that has a body. The call itself checks everything else."""


def precheck(admission: Admission, call: str, caller: Caller, body: bytes) -> None:
    """Raises Refused if the caller's role is too low for the call, or if the body has too many values."""
    admission.policy.check_role(caller.credential, ROLES[call])
    messages.check_size(body, admission.limits.metadata_bytes)
