"""Combines cluster.yml, the environment and the command-line flags into one frozen, validated Config."""

from lockd.config.load import load as load
from lockd.config.secret import read_peer_secrets as read_peer_secrets
from lockd.config.security import NAME as NAME
from lockd.config.security import NAME_RULE as NAME_RULE
from lockd.config.security import read_tokens as read_tokens
from lockd.config.values import Auth as Auth
from lockd.config.values import CertificateGrant as CertificateGrant
from lockd.config.values import Compaction as Compaction
from lockd.config.values import Config as Config
from lockd.config.values import ConfigError as ConfigError
from lockd.config.values import DeclaredToken as DeclaredToken
from lockd.config.values import Flags as Flags
from lockd.config.values import Limits as Limits
from lockd.config.values import NodeAddress as NodeAddress
from lockd.config.values import RedisOperation as RedisOperation
from lockd.config.values import RedisSettings as RedisSettings
from lockd.config.values import RoleName as RoleName
from lockd.config.values import Timing as Timing
from lockd.config.values import address as address
