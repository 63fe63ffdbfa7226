"""Checks how the client reads credentials from its arguments, the environment and client.toml."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from lockd_client import InvalidArgument, LockdClient
from lockd_client._config.settings import ClientArguments, Settings, resolve
from lockd_client._rpc.credentials import Credentials
from tests.support.certificates import CertificateAuthority

TOKEN = "lockd_" + "t" * 40
OTHER = "lockd_" + "o" * 40


def config(folder: Path, text: str, mode: int = 0o600) -> dict[str, str]:
    """Writes a client.toml, and returns an environment that points to it."""
    path = folder / "client.toml"
    path.write_text(text)
    path.chmod(mode)
    return {"LOCKD_CONFIG": str(path)}


def test_default_settings_use_the_local_endpoint() -> None:
    assert resolve(ClientArguments(), {}) == Settings(endpoints=("127.0.0.1:2080",))


def test_arguments_override_the_environment_which_overrides_the_file(tmp_path: Path) -> None:
    environment = config(tmp_path, 'endpoints = ["f:1"]\ncacert = "file-ca"\ntoken_file = "file-token"')
    assert resolve(ClientArguments(), environment).endpoints == ("f:1",)
    assert resolve(ClientArguments(), environment).cacert == tmp_path / "file-ca"
    environment |= {"LOCKD_ENDPOINTS": "e:1", "LOCKD_CACERT": "/env/ca"}
    settings = resolve(ClientArguments(token_file="/arg/token"), environment)
    assert settings.endpoints == ("e:1",)
    assert (settings.cacert, settings.token_file) == (Path("/env/ca"), Path("/arg/token"))
    assert resolve(ClientArguments(host="h", cacert=tmp_path), environment).cacert == tmp_path


def test_access_token_setting_overrides_a_token_or_token_file_from_a_lower_priority_source(tmp_path: Path) -> None:
    environment = config(tmp_path, f'token = "{OTHER}"')
    assert resolve(ClientArguments(), environment).token == OTHER
    settings = resolve(ClientArguments(), environment | {"LOCKD_TOKEN_FILE": "/env/token"})
    assert (settings.token, settings.token_file) == (None, Path("/env/token"))
    settings = resolve(ClientArguments(token=TOKEN), environment | {"LOCKD_TOKEN_FILE": "/env/token"})
    assert (settings.token, settings.token_file) == (TOKEN, None)


def test_client_certificate_and_key_must_come_from_the_same_source_of_settings(tmp_path: Path) -> None:
    environment = config(tmp_path, 'cacert = "ca"\ncert = "c"\nkey = "k"')
    settings = resolve(ClientArguments(cert="/a/c", key="/a/k"), environment)
    assert (settings.cacert, settings.cert, settings.key) == (tmp_path / "ca", Path("/a/c"), Path("/a/k"))
    with pytest.raises(InvalidArgument, match="LOCKD_CERT is given without LOCKD_KEY"):
        resolve(ClientArguments(), environment | {"LOCKD_CERT": "/e/c"})


@pytest.mark.parametrize(
    ("given", "message"),
    [
        (ClientArguments(cacert="ca", cert="c"), "cert is given without key"),
        (ClientArguments(cacert="ca", key="k"), "key is given without cert"),
        (ClientArguments(cert="c", key="k"), "cert is given without cacert"),
        (ClientArguments(token=TOKEN, token_file="t"), "token and token_file are both given"),
        (ClientArguments(token="short" * 6), "token has 30 characters; an access token must have 32 to 512"),
        (ClientArguments(token=""), "token has 0 characters"),
        (ClientArguments(token="x" * 5000), "token has 5000 characters"),
        (ClientArguments(token="in two words" + "x" * 40), "token must be printable ASCII without spaces"),
        (ClientArguments(token="ü" * 40), "token must be printable ASCII"),
        (ClientArguments(token=b"x" * 40), "token must be a string"),  # type: ignore[arg-type]
        (ClientArguments(cacert=""), "cacert is empty"),
        (ClientArguments(cacert=7), "cacert must be a path, not 7"),  # type: ignore[arg-type]
    ],
)
def test_inconsistent_credential_arguments_are_rejected(given: ClientArguments, message: str) -> None:
    with pytest.raises(InvalidArgument, match=message) as refused:
        resolve(given, {})
    assert "short" not in str(refused.value)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ('tokenfile = "x"', "client.toml: unknown setting tokenfile; did you mean token_file?"),
        ('zzz = "x"', "client.toml: unknown setting zzz; the valid fields are endpoints, token,"),
        ("cacert = 7", "client.toml: cacert must be a path, not 7"),
        ('endpoints = "a:1"', "client.toml: endpoints must be a list"),
        ("endpoints = []", "endpoints must not be empty"),
        (f"token = {TOKEN}", r"client.toml: is not TOML: Invalid value \(at line 1, column 9\)"),
        (f"token = “{TOKEN}”", r"is not TOML: Invalid value \(at line 1, column 9\)"),
        (f'token = "{TOKEN}', "is not TOML: Unterminated string"),
        (f'token = "{TOKEN}"\ntoken = "{TOKEN}"', "is not TOML: "),
        (TOKEN, "is not TOML: Expected"),
        ("endpoints\u00a0= []", r"is not TOML: .* \(at line 1, column 10\)"),
        (r'cacert = "C:\Users\ann\ca.crt"', "backslashes in single quotes"),
        (r'cacert = "C:\lockd\ca.crt"', "backslashes in single quotes"),
        (r'token_file = "D:\tokens\build.token"', "token_file has an escape .* single quotes"),
        ("endpoints = [db1:2080]", "with straight quotes"),
        (f'token: "{TOKEN}"', 'write each setting as name = "value"'),
        ('cacert = "a"\ncacert = "b"', "appears twice"),
        ('cacert = "$HOME/ca.crt"', "cacert has a variable"),
        pytest.param("endpoints = " + "[" * 5000, "nested more than 50 levels", id="arrays"),
        pytest.param("a" + ".a" * 5000 + " = 1", "nested more than 50 levels", id="dotted key"),
        ('token = "short"', "client.toml: token has 5 characters"),
        (f'token = "{TOKEN}"\ntoken_file = "t"', "client.toml: token and .*client.toml: token_file are both given"),
    ],
)
def test_invalid_config_file_is_rejected_without_revealing_the_token(tmp_path: Path, text: str, message: str) -> None:
    with pytest.raises(InvalidArgument, match=message) as refused:
        resolve(ClientArguments(), config(tmp_path, text))
    assert TOKEN not in str(refused.value)


@pytest.mark.parametrize("mode", [0o440, 0o640])
def test_token_in_a_group_readable_file_is_accepted(tmp_path: Path, mode: int) -> None:
    """Kubernetes mounts a Secret with these permissions if fsGroup is set."""
    assert resolve(ClientArguments(), config(tmp_path, f'token = "{TOKEN}"', mode)).token == TOKEN


def test_permission_error_on_a_read_only_mount_suggests_a_mount_mode(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    environment = config(tmp_path, f'token = "{TOKEN}"', 0o444)
    monkeypatch.setattr(os, "statvfs", lambda path: SimpleNamespace(f_flag=os.ST_RDONLY))
    with pytest.raises(InvalidArgument, match="mounted read-only: mount it with mode 0400, or 0440 for a group"):
        resolve(ClientArguments(), environment)


@pytest.mark.parametrize("mode", [0o604, 0o644])
def test_token_in_a_world_readable_file_is_rejected(tmp_path: Path, mode: int) -> None:
    environment = config(tmp_path, f'token = "{TOKEN}"', mode)
    with pytest.raises(InvalidArgument, match=f"chmod 600 {environment['LOCKD_CONFIG']}") as refused:
        resolve(ClientArguments(), environment)
    assert TOKEN not in str(refused.value)
    (tmp_path / "client.toml").write_text('token_file = "t"')
    assert resolve(ClientArguments(), environment).token_file == tmp_path / "t"


def test_config_file_is_located_through_environment_variables(tmp_path: Path) -> None:
    assert resolve(ClientArguments(), {"HOME": str(tmp_path)}).token is None
    folder = tmp_path / ".config" / "lockd"
    folder.mkdir(parents=True)
    config(folder, f'token = "{TOKEN}"')
    assert resolve(ClientArguments(), {"HOME": str(tmp_path)}).token == TOKEN
    assert resolve(ClientArguments(), {"HOME": str(tmp_path), "XDG_CONFIG_HOME": str(tmp_path)}).token is None
    assert resolve(ClientArguments(), {"XDG_CONFIG_HOME": str(tmp_path / ".config")}).token == TOKEN
    with pytest.raises(InvalidArgument, match="LOCKD_CONFIG: .*nowhere.toml: No such file"):
        resolve(ClientArguments(), {"LOCKD_CONFIG": str(tmp_path / "nowhere.toml")})


def test_unreadable_default_config_is_ignored_if_endpoints_are_given(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After sudo, HOME may be another user's. A client that has its endpoints does not need the file."""
    home = {"HOME": str(tmp_path)}
    path = tmp_path / ".config" / "lockd" / "client.toml"

    def refuse(opened: Path, *_: object) -> None:
        raise PermissionError(13, "Permission denied") if opened == path else FileNotFoundError()

    monkeypatch.setattr(Path, "open", refuse)
    assert resolve(ClientArguments(), home).endpoints == ("127.0.0.1:2080",), "nobody knows whether there is one"
    path.parent.mkdir(parents=True)
    path.touch()
    assert resolve(ClientArguments(host="db1"), home).endpoints == ("db1:2080",)
    assert resolve(ClientArguments(), home | {"LOCKD_ENDPOINTS": "db2"}).endpoints == ("db2:2080",)
    with pytest.raises(InvalidArgument, match="client.toml: Permission denied; set LOCKD_CONFIG to use another file"):
        resolve(ClientArguments(), home)
    with pytest.raises(InvalidArgument, match="client.toml: Permission denied"):
        resolve(ClientArguments(host="db1"), {"LOCKD_CONFIG": str(path)})


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_config_file_with_windows_encoding_is_accepted(tmp_path: Path, encoding: str) -> None:
    text = f'# Zürich\r\nendpoints = ["db1"]\r\ntoken = "{TOKEN}"\r\n'
    environment = config(tmp_path, "")
    (tmp_path / "client.toml").write_bytes(text.encode(encoding))
    settings = resolve(ClientArguments(), environment)
    assert (settings.endpoints, settings.token) == (("db1:2080",), TOKEN)
    (tmp_path / "client.toml").write_bytes(text.encode("latin-1"))
    with pytest.raises(InvalidArgument, match=r"client.toml: is not UTF-8 \(line 1\): save it as UTF-8"):
        resolve(ClientArguments(), environment)


def test_token_from_the_environment_is_stripped_of_bom_and_carriage_return() -> None:
    assert resolve(ClientArguments(), {"LOCKD_TOKEN": f"\ufeff{TOKEN}\r"}).token == TOKEN


@pytest.mark.parametrize(
    ("host", "endpoint"),
    [
        ("0:0:0:0:0:0:0:1", "[::1]:2080"),
        ("[::0001]:7", "[::1]:7"),
        ("FE80::1%eth0", "[fe80::1%eth0]:2080"),
        ("::ffff:7f00:1", "[::ffff:127.0.0.1]:2080"),
        ("1:2:3", "[1:2:3]:2080"),
    ],
)
def test_client_normalizes_ip_addresses_in_its_endpoints(host: str, endpoint: str) -> None:
    assert resolve(ClientArguments(endpoints=[host]), {}).endpoints == (endpoint,)


# ---- what stands in the files


def credentials(**given: object) -> Credentials:
    return Credentials(resolve(ClientArguments(**given), {}))  # type: ignore[arg-type]


def test_unusable_credential_files_are_rejected_with_the_cause(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    cert, key = authority.client("ann")
    _, other_key = authority.client("bob")
    nothing = tmp_path / "nothing"
    text = tmp_path / "text"
    text.write_text("no certificate")
    for given, message in (
        ({"token_file": nothing}, "token_file: .*nothing: No such file"),
        ({"token_file": tmp_path}, "token_file: .*: Is a directory"),
        ({"token_file": text}, "token_file: .*text must be printable ASCII"),
        ({"cacert": nothing}, "cacert: .*nothing: No such file"),
        ({"cacert": text}, "cacert: .*text contains no PEM certificates"),
        ({"cacert": authority.ca, "cert": nothing, "key": key}, "cert: .*nothing: No such file"),
        ({"cacert": authority.ca, "cert": cert, "key": nothing}, "key: .*nothing: No such file"),
        ({"cacert": authority.ca, "cert": cert, "key": text}, "key: .*text is not .* has a password"),
        ({"cacert": authority.ca, "cert": cert, "key": other_key}, "key: .*is not the key of the certificate"),
    ):
        with pytest.raises(InvalidArgument, match=message):
            credentials(**given)


def test_credential_files_with_windows_encoding_are_accepted(tmp_path: Path) -> None:
    authority = CertificateAuthority(tmp_path)
    cert, key = authority.client("ann")
    token = tmp_path / "token"
    token.write_text(f"{TOKEN}\n")
    given = {"token_file": token, "cacert": authority.ca, "cert": cert, "key": key}
    clean = credentials(**given)
    for path in given.values():
        text = path.read_text().replace("\n", "\r\n")
        path.write_bytes(text.encode("utf-16" if path == key else "utf-8-sig"))
    found = credentials(**given)
    assert (found.pem, found.metadata) == (clean.pem, clean.metadata)
    cert.write_bytes(cert.read_bytes()[:-40])
    with pytest.raises(InvalidArgument, match="cert: .* is cut off: a block has no -----END CERTIFICATE-----"):
        credentials(**given)


def test_changed_credentials_are_reloaded_only_once_they_are_valid(tmp_path: Path) -> None:
    authority, later = CertificateAuthority(tmp_path / "now"), CertificateAuthority(tmp_path / "later")
    cert, key = authority.client("ann")
    token = tmp_path / "token"
    token.write_text(f"{TOKEN}\n")
    found = credentials(token_file=token, cacert=authority.ca, cert=cert, key=key)
    before = found.pem
    assert found.metadata == (("authorization", f"Bearer {TOKEN}"),)
    assert found.reload() == 0

    token.write_text("half of i")
    assert found.reload() == 0
    assert found.metadata == (("authorization", f"Bearer {TOKEN}"),)
    token.write_text(OTHER)
    assert found.reload() == 1
    assert found.metadata == (("authorization", f"Bearer {OTHER}"),)
    token.touch()
    assert found.reload() == 1

    new_cert, new_key = later.client("ann")
    cert.write_bytes(new_cert.read_bytes())
    assert (found.reload(), found.pem) == (1, before)
    key.write_bytes(new_key.read_bytes())
    assert found.reload() == 2
    assert found.pem != before
    token.unlink()
    assert found.reload() == 2


def test_sending_an_access_token_in_clear_text_requires_loopback_or_the_insecure_option() -> None:
    for endpoint in ("db1:2080", "10.0.0.1", "[2001:db8::1]:7", "localhost.example.org"):
        with pytest.raises(InvalidArgument, match=r"token would be sent to .* in clear text: set cacert"):
            LockdClient(endpoints=["127.0.0.1", endpoint], token=TOKEN)
        LockdClient(endpoints=[endpoint], token=TOKEN, insecure=True).close()
        LockdClient(endpoints=[endpoint]).close()
    LockdClient(endpoints=["127.0.0.1", "localhost", "[::1]:7", "127.8.8.8:1"], token=TOKEN).close()
    with LockdClient(token=TOKEN) as client, pytest.raises(InvalidArgument, match="token would be sent to db1:2080"):
        client.status("db1")


def test_lockd_insecure_variable_allows_a_token_in_clear_text(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LOCKD_TOKEN", TOKEN)
    with pytest.raises(InvalidArgument, match="LOCKD_TOKEN would be sent"):
        LockdClient("db1")
    monkeypatch.setenv("LOCKD_INSECURE", "1")
    LockdClient("db1").close()
    monkeypatch.setenv("LOCKD_INSECURE", "perhaps")
    with pytest.raises(InvalidArgument, match="LOCKD_INSECURE is 'perhaps'"):
        LockdClient("db1")


def test_repr_hides_tokens_and_private_keys(tmp_path: Path) -> None:
    cert, key = CertificateAuthority(tmp_path).client("ann")
    given = ClientArguments(token=TOKEN, cacert=tmp_path / "ca.crt", cert=cert, key=key)
    settings = resolve(given, {})
    found = Credentials(settings)
    for shown in map(repr, (given, settings, found, found.pem)):
        assert TOKEN not in shown
        assert "PRIVATE" not in shown
