"""Parses the `redis` section of cluster.yml."""

import re
from typing import cast, get_args

from lockd.config.fields import Reader
from lockd.config.values import RedisOperation, RedisSettings
from lockd_client._config.strict_yaml import shown

_FIELDS = ("allow_unchecked_writes", "master_names", "scripts")
_SHA1 = re.compile(r"[0-9a-f]{40}")


def redis_section(reader: Reader, content: object) -> RedisSettings:
    """Parses the section, which may be missing. Raises ConfigError if it is invalid."""
    section = reader.mapping({} if content is None else content, "redis", _FIELDS)
    names = reader.strings(section, "master_names", "a list of names, as in [mymaster]", "redis.")
    return RedisSettings(
        allow_unchecked_writes=reader.boolean(section, "allow_unchecked_writes", "redis.", default=True),
        master_names=names or RedisSettings().master_names,
        scripts=_scripts(reader, {} if section.get("scripts") is None else section["scripts"]),
    )


def _scripts(reader: Reader, content: object) -> dict[str, RedisOperation]:
    if not isinstance(content, dict):
        raise reader.error("redis.scripts", "must map the SHA-1 of each script to an operation")
    operations = get_args(RedisOperation)
    for digest, operation in content.items():
        if not _SHA1.fullmatch(str(digest)):
            raise reader.error("redis.scripts", f"{digest!r} is not a SHA-1 of 40 hexadecimal digits in lower case")
        if operation not in operations:
            problem = f"must be one of {', '.join(operations)}, not {shown(operation)}"
            raise reader.error(f"redis.scripts.{digest}", problem)
    return {str(digest): cast(RedisOperation, str(operation)) for digest, operation in content.items()}
