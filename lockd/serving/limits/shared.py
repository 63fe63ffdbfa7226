"""Groups the limits that the gRPC and HTTP front ends of a process share."""

from dataclasses import dataclass, field

from lockd.serving.limits.scheduler import FairScheduler
from lockd.serving.limits.send_buffers import SendBuffers


@dataclass(frozen=True, slots=True)
class SharedLimits:
    """Contains the send buffer accounting and the scheduler that all front ends of a process share."""

    send_buffers: SendBuffers
    scheduler: FairScheduler = field(default_factory=FairScheduler)
