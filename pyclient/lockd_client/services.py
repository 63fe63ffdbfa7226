"""Provides the exceptions and the HTTP transport that the clients of the handover and event services share."""

from lockd_client._ensembl.http import (
    PAUSE_MAX_S,
    PAUSE_S,
    REASON_MAX,
    TIMEOUT_S,
    TRIES,
    Access,
    Conflict,
    NoAnswer,
    NotFound,
    NotTaken,
    Service,
    ServiceError,
)

__all__ = [
    "PAUSE_MAX_S",
    "PAUSE_S",
    "REASON_MAX",
    "TIMEOUT_S",
    "TRIES",
    "Access",
    "Conflict",
    "NoAnswer",
    "NotFound",
    "NotTaken",
    "Service",
    "ServiceError",
]
