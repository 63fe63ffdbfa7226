"""Refuses HTTP requests for their caller's role or their size, before the costly conversion of their JSON."""

from lockd.access.admission import Admission
from lockd.server.api import ROLES
from lockd.serving.caller import Caller
from lockd.serving.http import messages


def precheck(admission: Admission, call: str, caller: Caller, body: bytes) -> None:
    """Raises Refused if the caller's role is too low for the call, or if the body has too many values."""
    admission.policy.check_role(caller.credential, ROLES[call])
    messages.check_size(body, admission.limits.metadata_bytes)
