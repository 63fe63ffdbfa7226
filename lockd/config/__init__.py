"""Combines cluster.yml, the environment and the command-line flags into one frozen, validated Config."""

from lockd.config.load import load
from lockd.config.secret import read_peer_secrets
from lockd.config.security import NAME, NAME_RULE, read_tokens
from lockd.config.values import (
    Auth,
    CertificateGrant,
    Compaction,
    Config,
    ConfigError,
    DeclaredToken,
    Flags,
    Limits,
    NodeAddress,
    RedisOperation,
    RedisSettings,
    RoleName,
    Timing,
    address,
)

__all__ = [
    "NAME",
    "NAME_RULE",
    "Auth",
    "CertificateGrant",
    "Compaction",
    "Config",
    "ConfigError",
    "DeclaredToken",
    "Flags",
    "Limits",
    "NodeAddress",
    "RedisOperation",
    "RedisSettings",
    "RoleName",
    "Timing",
    "address",
    "load",
    "read_peer_secrets",
    "read_tokens",
]
