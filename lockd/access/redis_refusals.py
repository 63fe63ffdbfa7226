"""Lists why the Redis port refuses commands. The node's log, its metrics and `lockd doctor` share this list."""

from enum import Enum


class Cause(Enum):
    """Describes a kind of refused command, and its remedy."""

    UNSUPPORTED = (
        "lockd does not serve the command",
        "Give the application's locks a connection of their own, and keep its other data in Redis.",
    )
    UNKNOWN_SCRIPT = (
        "lockd does not know the script",
        "Make it only take, check, extend or release one lock, or map it under redis.scripts in cluster.yml.",
    )
    UNCHECKED_WRITE = (
        "redis.allow_unchecked_writes is false",
        "Release and extend with a script that compares the value, or remove that setting from cluster.yml.",
    )
    LONG_TTL = (
        "the TTL is above limits.ttl_max_ms",
        "Shorten the TTL, or raise that limit in cluster.yml.",
    )
    INVALID = (
        "the input is not valid",
        "Correct the key, value or argument that the error names.",
    )
    DENIED = (
        "access was denied",
        "Check the client's access token. Only the identity that took a lock through this port can change it.",
    )
    DELAYED = (
        "the command was delayed, or its client had left",
        "Check the node's load and network. A lock whose release was dropped stays held until its TTL ends.",
    )

    def __init__(self, problem: str, remedy: str) -> None:
        self.problem, self.remedy = problem, remedy

    @property
    def counter(self) -> str:
        """The name under which a node's status counts these refusals."""
        return f"REDIS_{self.name}"
