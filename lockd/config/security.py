"""Parses the `tls` and `auth` sections of cluster.yml, and reads the token files that `auth` names."""

import hashlib
import re
import unicodedata
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, cast, get_args

from lockd.config.fields import Reader
from lockd.config.secret import read_file
from lockd.config.values import (
    Auth,
    CertificateGrant,
    ClientCertificates,
    ConfigError,
    DeclaredToken,
    RoleName,
    Tls,
)
from lockd_client._config import files
from lockd_client._config.strict_yaml import shown

SECRET_CHARACTERS_MIN = 32
SECRET_CHARACTERS_MAX = 512
PREFIXES_MAX = 64
PREFIX_BYTES_MAX = 512
DECLARED_MAX = 1000

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@:-]{0,63}")
NAME_RULE = "1 to 64 letters, digits or . _ @ : -, starting with a letter or a digit"

_TLS_FIELDS = ("ca", "cert", "key", "client_certificates")
_AUTH_FIELDS = ("tokens", "certificates")
_GRANT_FIELDS = ("name", "role", "prefixes")
_TOKEN_FIELDS = (*_GRANT_FIELDS, "file", "sha256")
_HASH = re.compile(r"\s*([0-9A-Fa-f]{64})(\s+\S*)?\s*")  # sha256sum prints a file name after the hash.
_UNREAD = b""
"""The placeholder hash of a token whose file has not been read yet."""


# ---- parsing the sections


def tls_section(reader: Reader, content: object) -> Tls:
    """Parses the `tls` section, and keeps its paths as they are written. Raises ConfigError if it is invalid."""
    section = reader.mapping(content, "tls", _TLS_FIELDS)
    paths = {}
    for name in ("ca", "cert", "key"):
        path = reader.path(section, name, "tls.")
        if path is None:
            raise reader.error(f"tls.{name}", "is missing; tls requires ca, cert and key, the paths of PEM files")
        paths[name] = Path(path)
    wanted = _choice(reader, section, "client_certificates", get_args(ClientCertificates), "tls.", default="none")
    return Tls(**paths, client_certificates=cast(ClientCertificates, wanted))


def auth_section(reader: Reader, content: object) -> Auth:
    """Parses the `auth` section without reading token files or resolving their paths. Raises ConfigError if it is
    invalid.
    """
    section = reader.mapping(content, "auth", _AUTH_FIELDS)
    tokens = _entries(reader, section, "tokens")
    certificates = _entries(reader, section, "certificates")
    auth = Auth(
        tokens=tuple(_token(reader, entry, f"auth.tokens[{index}]") for index, entry in enumerate(tokens)),
        certificates=tuple(
            CertificateGrant(**_grant(reader, entry, f"auth.certificates[{index}]", _GRANT_FIELDS))
            for index, entry in enumerate(certificates)
        ),
    )
    names = [grant.name for grant in auth.certificates]
    for index, name in enumerate(names):
        if name in names[:index]:
            raise reader.error(f"auth.certificates[{index}].name", f"{name} is also used by another entry")
    return auth


def _entries(reader: Reader, section: Mapping[str, object], name: str) -> list[object]:
    entries = section.get(name, [])
    if not isinstance(entries, list):
        raise reader.error(f"auth.{name}", "must be a list of entries, each with a name and a role")
    if len(entries) > DECLARED_MAX:
        raise reader.error(f"auth.{name}", f"has {len(entries)} entries; the limit is {DECLARED_MAX}")
    return entries


def _token(reader: Reader, entry: object, field: str) -> DeclaredToken:
    grant = _grant(reader, entry, field, _TOKEN_FIELDS)
    token = cast(Mapping[str, object], entry)
    file, hash = reader.path(token, "file", f"{field}."), token.get("sha256")
    if (file is None) == (hash is None):
        both = "cannot be used together with sha256" if file else "is missing, and so is sha256; give one of them"
        raise reader.error(f"{field}.file", both)
    if file is not None:
        return DeclaredToken(**grant, sha256=_UNREAD, file=Path(file))
    digits = _HASH.fullmatch(hash) if isinstance(hash, str) else None
    if digits is None:  # The value might be the secret itself, so the message omits it.
        raise reader.error(
            f"{field}.sha256", "must be 64 hexadecimal digits; compute them with: printf %s SECRET | sha256sum"
        )
    return DeclaredToken(**grant, sha256=bytes.fromhex(digits[1]))


def _grant(reader: Reader, entry: object, field: str, known: tuple[str, ...]) -> dict[str, Any]:
    grant = reader.mapping(entry, field, known)
    name = reader.string(grant, "name", NAME_RULE, f"{field}.")
    if name is None:
        raise reader.error(f"{field}.name", f"is missing; it must be {NAME_RULE}")
    if not NAME.fullmatch(name):
        raise reader.error(f"{field}.name", f"is {name!r}; it must be {NAME_RULE}")
    role = _choice(reader, grant, "role", get_args(RoleName), f"{field}.")
    return {"name": name, "role": role, "prefixes": _prefixes(reader, grant, f"{field}.prefixes")}


def _prefixes(reader: Reader, grant: Mapping[str, object], field: str) -> tuple[str, ...]:
    if "prefixes" not in grant:
        return ()
    prefixes = grant["prefixes"]
    if not isinstance(prefixes, list) or not prefixes:  # An empty list could be read as either no names or all.
        raise reader.error(field, "must be a non-empty list of lock name prefixes; omit it to allow all names")
    if len(prefixes) > PREFIXES_MAX:
        raise reader.error(field, f"has {len(prefixes)} prefixes; the limit is {PREFIXES_MAX}")
    for number, prefix in enumerate(prefixes):
        _check_prefix(reader, prefix, f"{field}[{number}]")
    return tuple(map(str, prefixes))


def _check_prefix(reader: Reader, prefix: object, field: str) -> None:
    if not isinstance(prefix, str):
        raise reader.error(field, f"must be a string, not {prefix!r}")
    try:
        size = len(prefix.encode())
    except UnicodeEncodeError as error:
        raise reader.error(field, f"is {prefix!r}, which is not UTF-8") from error
    if not 1 <= size <= PREFIX_BYTES_MAX:
        raise reader.error(field, f"has {size} bytes; it must have 1 to {PREFIX_BYTES_MAX}")
    if any(unicodedata.category(character) == "Cc" for character in prefix):
        raise reader.error(field, f"is {prefix!r}; lock names cannot contain control characters")


def _choice(
    reader: Reader,
    content: Mapping[str, object],
    name: str,
    known: tuple[str, ...],
    prefix: str,
    default: str | None = None,
) -> str:
    what = f"{', '.join(known[:-1])} or {known[-1]}"
    if name not in content and default is None:
        raise reader.error(f"{prefix}{name}", f"is missing; it must be {what}")
    value = content.get(name, default)
    if value not in known:
        raise reader.error(f"{prefix}{name}", f"must be {what}, not {shown(value)}")
    return str(value)


# ---- reading token files


def read_tokens(auth: Auth, source: str) -> tuple[Auth, tuple[str, ...]]:
    """Returns `auth` with the hashes of the current token files, and any warnings. Raises ConfigError."""
    tokens: list[DeclaredToken] = []
    warnings: tuple[str, ...] = ()
    index_by_hash: dict[bytes, int] = {}
    for index, token in enumerate(auth.tokens):
        if token.file is not None:
            field = f"auth.tokens[{index}].file"
            content, file_warnings = read_file(token.file, field, source)
            token = replace(token, sha256=_hash_of(content, token.file, field, source))
            warnings += file_warnings
        first = index_by_hash.setdefault(token.sha256, index)
        if first != index:
            raise ConfigError(
                f"auth.tokens[{index}]",
                f"{token.name} has the same secret as auth.tokens[{first}], {tokens[first].name}; each needs its own",
                source,
            )
        tokens.append(token)
    return replace(auth, tokens=tuple(tokens)), warnings


def _hash_of(content: bytes, path: Path, field: str, source: str) -> bytes:
    secret = files.secret(content)
    if not SECRET_CHARACTERS_MIN <= len(secret) <= SECRET_CHARACTERS_MAX:
        raise ConfigError(
            field,
            f"{path}: the secret has {len(secret)} characters; it must have {SECRET_CHARACTERS_MIN} to "
            f"{SECRET_CHARACTERS_MAX}. Make one with: openssl rand -hex 32",
            source,
        )
    if not all(0x21 <= byte <= 0x7E for byte in secret):
        raise ConfigError(field, f"{path}: the secret must be printable ASCII without spaces", source)
    return hashlib.sha256(secret).digest()
