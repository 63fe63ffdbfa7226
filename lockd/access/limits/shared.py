"""Groups the limits that the gRPC and HTTP front ends of a process share."""

from dataclasses import dataclass, field

from lockd.access.limits.scheduler import FairScheduler
from lockd.access.limits.send_buffers import Unsent


@dataclass(frozen=True, slots=True)
class Room:
    """Holds the send buffer accounting and the scheduler that all front ends of a process share."""

    unsent: Unsent
    turns: FairScheduler = field(default_factory=FairScheduler)
