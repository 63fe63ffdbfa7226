"""Tests the tls and auth sections, the files that they name, and the protection required outside loopback."""

import hashlib
from dataclasses import replace
from pathlib import Path

import pytest

from lockd.config import Config, ConfigError, Flags, load, read_tokens
from lockd.config.cluster_file import parse
from lockd.config.load import resolve
from lockd.config.security import DECLARED_MAX
from lockd.config.values import Auth, CertificateGrant, DeclaredToken, Tls
from tests.support.certificates import CertificateAuthority

HOME = {"HOME": "/home/me"}
FIRST = Flags(id=1)
NODE = "nodes: [{id: 1, host: 127.0.0.1}]\n"
FAR = "nodes: [{id: 1, host: 10.0.0.1}]\n"
THREE = "nodes: [{id: 1, host: 10.0.0.1}, {id: 2, host: 10.0.0.2}, {id: 3, host: 10.0.0.3}]\n"
TLS = "tls: {ca: pki/ca.crt, cert: 'pki/node-{id}.crt', key: '~/node-{id}.key'}\n"
MUTUAL = TLS.replace("}\n", ", client_certificates: required}\n")
HASH = "0123456789abcdefABCDEF" + "0" * 42
AUTH = f"auth: {{tokens: [{{name: a, role: admin, sha256: {HASH}}}]}}\n"
SECRET = "s" * 32


def resolved(text: str, flags: Flags = FIRST) -> Config:
    return resolve(parse(text, "/etc/lockd/cluster.yml"), flags, HOME, lambda host: False)


def refusal(text: str, flags: Flags = FIRST) -> str:
    with pytest.raises(ConfigError) as raised:
        resolved(text, flags)
    assert str(raised.value).startswith("/etc/lockd/cluster.yml: ")
    return str(raised.value).removeprefix("/etc/lockd/cluster.yml: ")


# ---- the sections


def test_tls_and_auth_are_off_by_default() -> None:
    config = resolved(NODE)
    assert (config.tls, config.auth) == (None, None)


def test_node_id_placeholder_and_home_directory_are_expanded_in_tls_file_paths(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/me")
    assert resolved(NODE.replace("1,", "7,") + TLS, Flags(id=7)).tls == Tls(
        ca=Path("/etc/lockd/pki/ca.crt"),
        cert=Path("/etc/lockd/pki/node-7.crt"),
        key=Path("/home/me/node-7.key"),
        client_certificates="none",
    )


def test_auth_section_is_parsed_into_tokens_and_certificate_grants() -> None:
    auth = resolved(
        NODE
        + MUTUAL
        + f"""
auth:
  tokens:
    - {{name: admin, role: admin, file: admin.token}}
    - {{name: ci, role: lock, prefixes: [ci/, 東京], sha256: {HASH}}}
  certificates:
    - {{name: "svc@host:1", role: read, prefixes: [db/]}}
"""
    ).auth
    assert auth == Auth(
        tokens=(
            DeclaredToken(name="admin", role="admin", sha256=b"", file=Path("/etc/lockd/admin.token")),
            DeclaredToken(name="ci", role="lock", prefixes=("ci/", "東京"), sha256=bytes.fromhex(HASH)),
        ),
        certificates=(CertificateGrant(name="svc@host:1", role="read", prefixes=("db/",)),),
    )


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("tls:", "tls: must be a mapping; its fields are ca, cert, key, client_certificates"),
        ("tls: {}", "tls.ca: is missing; tls requires ca, cert and key"),
        ("tls: {ca: a, cert: b}", "tls.key: is missing"),
        ("tls: {ca: a, cert: b, key: }", "tls.key: is missing"),
        ("tls: {ca: a, cert: b, key: [7]}", "tls.key: must be a string: a path"),
        ('tls: {ca: "a\\0b", cert: b, key: c}', "tls.ca: must be a path, not 'a\\x00b'"),
        ("tls: {ca: a, cert: b, keys: c}", "tls.keys: is not a valid field; did you mean key?"),
        ("tls: {ca: a, cert: b, key: c, client_certificates: yes}", "must be none or required, not True"),
        (
            "tls: {ca: a, cert: b, key: c, client_certificates: }",
            "tls.client_certificates: must be none or required, not None",
        ),
        ("tls: {ca: a, cert: b, key: c, client_certificates: [x]}", "must be none or required, not a list"),
        ("auth:", "auth: must be a mapping; its fields are tokens, certificates"),
        ("auth: {token: []}", "auth.token: is not a valid field; did you mean tokens?"),
        ("auth: {tokens: }", "auth.tokens: must be a list"),
        ("auth: {tokens: {name: a}}", "auth.tokens: must be a list"),
        ("auth: {tokens: [7]}", "auth.tokens[0]: must be a mapping; its fields are name, role, prefixes, file, sha256"),
    ],
)
def test_invalid_security_sections_are_refused(text: str, message: str) -> None:
    assert message in refusal(NODE + text)


@pytest.mark.parametrize(
    ("entry", "message"),
    [
        ("{role: lock, file: f}", "name: is missing; it must be 1 to 64 letters, digits"),
        ("{name: [7], role: lock, file: f}", "name: must be a string: 1 to 64 letters"),
        ("{name: '', role: lock, file: f}", "name: is ''; it must be 1 to 64 letters"),
        ("{name: -a, role: lock, file: f}", "name: is '-a'; it must be 1 to 64 letters"),
        ("{name: a b, role: lock, file: f}", "name: is 'a b'; it must be"),
        ('{name: "a\\n", role: lock, file: f}', "name: is 'a\\n'; it must be"),
        (f"{{name: {'a' * 65}, role: lock, file: f}}", "aaa'; it must be 1 to 64 letters"),
        ("{name: é, role: lock, file: f}", "name: is 'é'; it must be"),
        ("{name: a, file: f}", "role: is missing; it must be read, lock or admin"),
        ("{name: a, role: root, file: f}", "role: must be read, lock or admin, not 'root'"),
        ("{name: a, role: [lock], file: f}", "role: must be read, lock or admin, not a list"),
        (
            "{name: a, role: lock, secret: abc}",
            "secret: is not a valid field; the valid fields are name, role, prefixes, file, sha256",
        ),
        ("{name: a, role: lock}", "file: is missing, and so is sha256; give one of them"),
        (f"{{name: a, role: lock, file: f, sha256: {HASH}}}", "file: cannot be used together with sha256"),
        ("{name: a, role: lock, file: {}}", "file: must be a string: a path"),
        (f"{{name: a, role: lock, sha256: {HASH}0}}", "sha256: must be 64 hexadecimal digits"),
        (f"{{name: a, role: lock, sha256: '{HASH[:-1]} '}}", "sha256: must be 64 hexadecimal digits"),
        (f"{{name: a, role: lock, sha256: {'1' * 63}}}", "sha256: must be 64 hexadecimal digits"),
        ("{name: a, role: lock, file: f, prefixes: }", "prefixes: must be a non-empty list of lock name prefixes"),
        ("{name: a, role: lock, file: f, prefixes: []}", "prefixes: must be a non-empty list of lock name prefixes"),
        ("{name: a, role: lock, file: f, prefixes: ci/}", "prefixes: must be a non-empty list of lock name prefixes"),
        ("{name: a, role: lock, file: f, prefixes: [[7]]}", "prefixes[0]: must be a string, not ['7']"),
        ("{name: a, role: lock, file: f, prefixes: [a, '']}", "prefixes[1]: has 0 bytes; it must have 1 to 512"),
        (f"{{name: a, role: lock, file: f, prefixes: [{'東' * 171}]}}", "prefixes[0]: has 513 bytes; it must have"),
        ('{name: a, role: lock, file: f, prefixes: ["a\\x85"]}', "prefixes[0]: is 'a\\x85'; lock names cannot"),
        ('{name: a, role: lock, file: f, prefixes: ["\\ud800"]}', "prefixes[0]: is '\\ud800', which is not UTF-8"),
        (f"{{name: a, role: lock, file: f, prefixes: {['a'] * 65}}}", "prefixes: has 65 prefixes; the limit is 64"),
    ],
)
def test_invalid_token_entries_are_refused(entry: str, message: str) -> None:
    said = refusal(NODE + f"auth: {{tokens: [{entry}]}}")
    assert said.startswith("auth.tokens[0].")
    assert message in said


@pytest.mark.parametrize("printed", [f"{HASH}  -", f"{HASH} *secret.txt", f" {HASH}\\n", "1" * 64])
def test_token_hash_is_accepted_in_sha256sum_format(printed: str) -> None:
    written = printed if printed.isdecimal() else f'"{printed}"'
    auth = resolved(f"{NODE}auth: {{tokens: [{{name: 7, role: admin, sha256: {written}}}]}}").auth
    assert auth is not None
    assert auth.tokens[0].sha256 == bytes.fromhex("1" * 64 if printed.isdecimal() else HASH)
    assert auth.tokens[0].name == "7"


def test_wildcard_in_a_token_prefix_causes_a_warning() -> None:
    tokens = f"auth: {{tokens: [{{name: a, role: admin, prefixes: [db/, 'ci/*'], sha256: {HASH}}}]}}"
    (warning,) = resolved(NODE + tokens).warnings
    assert warning.startswith("auth.tokens[0].prefixes: 'ci/*' is not a wildcard")


def test_invalid_token_hash_is_not_echoed_in_the_error() -> None:
    """An invalid hash might be the secret itself, so the error must not show it."""
    said = refusal(NODE + f"auth: {{tokens: [{{name: a, role: lock, sha256: {SECRET}}}]}}")
    assert SECRET not in said


@pytest.mark.slow
def test_config_with_too_many_access_tokens_is_refused() -> None:
    entries = [{"name": f"n{number}", "role": "read", "file": "f"} for number in range(DECLARED_MAX + 1)]
    assert f"has {DECLARED_MAX + 1} entries; the limit is {DECLARED_MAX}" in refusal(
        f"{NODE}auth: {{tokens: {entries}}}"
    )
    resolved(f"{NODE}auth: {{tokens: {entries[1:]}}}")


CERTIFICATE = "auth: {certificates: [{name: a, role: lock}, {name: b, role: admin}]}\n"


def test_certificate_grants_require_client_certificates() -> None:
    assert resolved(NODE + MUTUAL + CERTIFICATE).auth
    for without in (NODE, NODE + TLS):
        said = refusal(without + CERTIFICATE)
        assert said == ("auth.certificates: requires tls.client_certificates to be required, but it is none")


def test_duplicate_certificate_name_in_the_auth_config_is_refused() -> None:
    said = refusal(NODE + MUTUAL + CERTIFICATE.replace("name: b", "name: a"))
    assert said == "auth.certificates[1].name: a is also used by another entry"


def test_auth_without_an_admin_causes_a_warning() -> None:
    warning = "auth: no entry has the role admin, so only an admin token created earlier can create tokens"
    assert resolved(NODE + "auth: {}").warnings == (warning,)
    assert resolved(NODE + AUTH.replace("admin", "lock")).warnings == (warning,)
    assert resolved(NODE + AUTH).warnings == ()
    assert resolved(NODE + MUTUAL + CERTIFICATE).warnings == ()


# ---- beyond loopback


SECRET_FILE = "peer_secret_file: x\n"


@pytest.mark.parametrize(
    ("text", "flags", "message"),
    [
        (
            FAR,
            Flags(id=1),
            "insecure: 10.0.0.1:2080 is not a loopback address, and there is no TLS: anybody who reaches it",
        ),
        (
            FAR + AUTH,
            Flags(id=1),
            "insecure: 10.0.0.1:2080 is not a loopback address, and there is no TLS: tokens would",
        ),
        (FAR + TLS, Flags(id=1), "auth: 10.0.0.1:2080 is not a loopback address, and there is neither auth nor"),
        (
            NODE + TLS,
            Flags(id=1, listen="0.0.0.0:2080"),
            "auth: 0.0.0.0:2080 is not a loopback address, and there is neither",
        ),
        (
            NODE + AUTH,
            Flags(id=1, listen="0.0.0.0:2080"),
            "insecure: 0.0.0.0:2080 is not a loopback address, and there is no",
        ),
        (
            THREE + AUTH + SECRET_FILE,
            Flags(id=1),
            "10.0.0.1:2082, 10.0.0.2:2082, 10.0.0.3:2082 is not a loopback address",
        ),
        (THREE + TLS + AUTH, Flags(id=1), "peer_secret_file: is missing"),
    ],
)
def test_insecurely_exposed_node_is_refused(text: str, flags: Flags, message: str) -> None:
    assert message in refusal(text, flags)


@pytest.mark.parametrize(
    ("text", "flags"),
    [
        (FAR + TLS + AUTH, Flags(id=1)),
        (FAR + MUTUAL, Flags(id=1)),
        (FAR + MUTUAL + CERTIFICATE, Flags(id=1)),
        (NODE + TLS + AUTH, Flags(id=1, listen="0.0.0.0:2080")),
        (NODE + AUTH, Flags(id=1)),
        (NODE + TLS, Flags(id=1)),
        (THREE + TLS + AUTH + SECRET_FILE, Flags(id=1)),
        (THREE + TLS + SECRET_FILE, Flags(id=1, listen="127.0.0.1:2080")),
    ],
)
def test_secured_or_loopback_listen_address_causes_no_config_warning(text: str, flags: Flags) -> None:
    assert resolved(text, flags).warnings == ()


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        (FAR, "insecure: no TLS on 10.0.0.1:2080: anybody who reaches it can take and release locks"),
        (FAR + AUTH, "insecure: no TLS on 10.0.0.1:2080: tokens are sent unencrypted, and anyone who sees one can use"),
        (FAR + TLS, "insecure: no tokens and no certificates on 10.0.0.1:2080: anybody who reaches it can take and"),
    ],
)
def test_insecure_flag_gives_a_warning(text: str, warning: str) -> None:
    (said,) = resolved(text, Flags(id=1, insecure=True)).warnings
    assert said.startswith(warning)


# ---- files


def loaded(folder: Path, text: str) -> Config:
    (folder / "cluster.yml").write_text(NODE + text)
    return load(Flags(cluster=folder / "cluster.yml"), HOME)


def write(path: Path, content: str | bytes, mode: int = 0o600) -> Path:
    path.write_bytes(content.encode() if isinstance(content, str) else content)
    path.chmod(mode)
    return path


def test_loading_the_cluster_file_reports_a_missing_expiring_or_wrong_host_certificate(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    text = "tls: {ca: ca.crt, cert: 'node-{id}.crt', key: 'node-{id}.key'}\n"
    with pytest.raises(ConfigError, match=r"cluster.yml: tls.cert: .*node-1.crt: No such file or directory") as raised:
        loaded(tmp_path, text)
    assert raised.value.field == "tls.cert"
    authority.node(1, days=29)
    (warning,) = loaded(tmp_path, text).warnings
    assert "node-1.crt expires on" in warning
    authority.node(1, days=40)
    assert loaded(tmp_path, text).warnings == ()
    authority.node(1, "10.0.0.1")
    with pytest.raises(ConfigError, match="tls.cert: .* does not include the IP address 127.0.0.1"):
        loaded(tmp_path, text)


TOKEN = "auth: {tokens: [{name: a, role: admin, file: token}]}"


def test_token_file_is_hashed_and_warns_if_group_readable(tmp_path: Path) -> None:
    write(tmp_path / "token", f"  {SECRET}\n")
    config = loaded(tmp_path, TOKEN)
    assert config.auth
    assert config.auth.tokens[0].sha256 == hashlib.sha256(SECRET.encode()).digest()
    assert config.warnings == ()
    assert SECRET not in repr(config)
    (tmp_path / "token").chmod(0o660)
    (warning,) = loaded(tmp_path, TOKEN).warnings
    assert warning.startswith("auth.tokens[0].file: ")
    assert warning.endswith("token is accessible to its group (mode 0660)")


@pytest.mark.parametrize(
    ("content", "mode", "message"),
    [
        (SECRET, 0o644, r"token is accessible to all users \(mode 0644\); run: chmod 600"),
        (SECRET[1:] + "\n", 0o600, "the secret has 31 characters; it must have 32 to 512. Make one with: openssl"),
        ("", 0o600, "the secret has 0 characters"),
        ("s" * 513, 0o600, "the secret has 513 characters"),
        (SECRET + " " + SECRET, 0o600, "must be printable ASCII without spaces"),
        (SECRET + "\n" + SECRET, 0o600, "must be printable ASCII without spaces"),
        (SECRET + "é", 0o600, "must be printable ASCII without spaces"),
        (SECRET.encode() + b"\x00" + SECRET.encode(), 0o600, "must be printable ASCII without spaces"),
    ],
)
def test_invalid_token_file_is_refused(tmp_path: Path, content: str | bytes, mode: int, message: str) -> None:
    write(tmp_path / "token", content, mode)
    with pytest.raises(ConfigError, match=f"cluster.yml: auth.tokens\\[0\\].file: .*{message}") as raised:
        loaded(tmp_path, TOKEN)
    assert "sss" not in str(raised.value)


def test_missing_token_file_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r"auth.tokens\[0\].file: .*token: No such file or directory"):
        loaded(tmp_path, TOKEN)


def test_two_access_tokens_with_the_same_secret_are_refused(tmp_path: Path) -> None:
    write(tmp_path / "token", SECRET)
    hash = hashlib.sha256(SECRET.encode()).hexdigest().upper()
    entry = f"{{name: b, role: read, sha256: {hash}}}"
    for other in (entry, "{name: b, role: read, file: token}"):
        text = TOKEN.replace("]}", f", {other}]}}")
        with pytest.raises(ConfigError, match=r"auth.tokens\[1\]: b has the same secret as auth.tokens\[0\], a;"):
            loaded(tmp_path, text)
    write(tmp_path / "token", "t" * 32)
    same_name = TOKEN.replace("]}", f", {entry.replace('name: b', 'name: a')}]}}")
    auth = loaded(tmp_path, same_name).auth
    assert auth
    assert [token.name for token in auth.tokens] == ["a", "a"]


def test_changed_access_token_file_is_reloaded_and_validated(tmp_path: Path) -> None:
    write(tmp_path / "token", SECRET)
    first = loaded(tmp_path, TOKEN + "\n").auth
    assert first
    assert read_tokens(first, "")[0] == first
    write(tmp_path / "token", "t" * 32)
    second = read_tokens(first, "")[0]
    assert second.tokens[0].sha256 == hashlib.sha256(b"t" * 32).digest()
    assert replace(second, tokens=()) == replace(first, tokens=())
    write(tmp_path / "token", "t")
    with pytest.raises(ConfigError, match=r"^auth.tokens\[0\].file: .*token: the secret has 1 characters"):
        read_tokens(second, "")
