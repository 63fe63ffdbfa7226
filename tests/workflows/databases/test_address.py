"""Tests how database URIs are parsed and displayed, and which lock name each has."""

import pickle
from pathlib import Path

import pytest

from lockd.workflows.databases import Address, BadAddress

SECRET = "S3cret-pa55"


@pytest.mark.parametrize(
    "uri",
    [
        "mysql://ensadmin:{}@Staging.Example.org:3306/homo_sapiens_core_100_38",
        "mysql://staging.example.org/homo_sapiens_core_100_38",
        "mysql+pymysql://other:{}@staging.example.org./homo_sapiens_core_100_38?charset=utf8",
        "mariadb://:{}@STAGING.EXAMPLE.ORG/homo_sapiens_core_100_38?ssl_ca=/etc/ca.pem",
    ],
)
def test_all_spellings_of_one_database_have_one_lock(uri: str) -> None:
    address = Address.of(uri.format(SECRET))
    assert address.resource == "mysql://staging.example.org:3306/homo_sapiens_core_100_38"
    assert address.name == "homo_sapiens_core_100_38"


def test_database_urls_with_different_spellings_of_localhost_map_to_the_same_lock_name() -> None:
    names = ("localhost", "127.0.0.1", "[::1]", "LOCALHOST")
    assert {Address.of(f"mysql://{name}/x").resource for name in names} == {"mysql://localhost:3306/x"}


def test_a_file_has_one_lock_by_whichever_path_it_is_reached(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "data").mkdir()
    (tmp_path / "link").symlink_to("data")
    monkeypatch.chdir(tmp_path)
    uris = [
        f"sqlite:///{tmp_path}/data/x_core_1.db",
        f"sqlite:///{tmp_path}/link/../link/x_core_1.db",
        "sqlite:///data/x_core_1.db",
    ]
    addresses = [Address.of(uri) for uri in uris]
    assert {address.resource for address in addresses} == {f"sqlite:///{tmp_path.resolve()}/data/x_core_1.db"}
    assert {address.name for address in addresses} == {"x_core_1"}


@pytest.mark.parametrize("password", [SECRET, f"{SECRET}@:/?#%", f"ü{SECRET}"])
def test_database_address_keeps_its_password_but_omits_it_when_printed(password: str) -> None:
    from urllib.parse import quote

    address = Address.of(f"mysql://ada:{quote(password, safe='')}@db1/x")
    assert address.password == password
    assert Address.of(address.uri) == address
    assert pickle.loads(pickle.dumps(address)) == address
    for text in (str(address), repr(address), address.resource, address.safe_uri, f"{address.location}"):
        assert SECRET not in text
    assert str(address) == "mysql://ada@db1:3306/x"


def test_password_may_contain_an_unescaped_at_sign() -> None:
    address = Address.of(f"mysql://ada:{SECRET}@2@db1:3307/x")
    assert (address.password, address.host, address.port) == (f"{SECRET}@2", "db1", 3307)


@pytest.mark.parametrize(
    ("uri", "reason"),
    [
        ("", "src_uri is missing"),
        (f"ada:{SECRET}@db1/x", "begins with neither"),
        (f"postgresql://ada:{SECRET}@db1/x", "begins with neither"),
        (f"mysql://ada:{SECRET}@db1:3306/", "names no database"),
        (f"mysql://ada:{SECRET}@db1:3306", "names no database"),
        (f"mysql://ada:{SECRET}@:3306/x", "missing or invalid host"),
        (f"mysql://ada:{SECRET}@db1:99999/x", "a port must be 1 to 65535"),
        (f"mysql://ada:{SECRET}@db1:{SECRET}/x", "a port must be 1 to 65535"),
        (f"mysql://ada:{SECRET}@db1/x?passwd={SECRET}", "unsupported option"),
        (f"mysql://ada:{SECRET}@db1/x?ssl_cert=/etc/c.pem", "without ssl_ca"),
        (f"mysql://ada:{SECRET}@db1/x/y", "a database name must"),
        (f"mysql://ada:{SECRET}@db1/mysql", "is a system database"),
        (f"mysql://ada:{SECRET}@db1/{'x' * 65}", "1 to 64 characters"),
        (f"mysql://ada:{SECRET}@db1/x\n", None),
        (f"mysql://ada:{SECRET}\n@db1/x", "unprintable"),
        ("sqlite://", "the form sqlite:///PATH"),
        ("sqlite:///", "names no file"),
        ("sqlite:///:memory:", "names no file"),
        ("sqlite:////tmp/", "names no database"),
        ("sqlite:////tmp", "a folder"),
        ("sqlite://host/x.db", "the form sqlite:///PATH"),
    ],
)
def test_a_bad_uri_is_refused_by_field_and_reason_without_its_password(uri: str, reason: str | None) -> None:
    if reason is None:
        assert Address.of(uri, "src_uri").name == "x"
        return
    with pytest.raises(BadAddress, match="^src_uri.*") as refused:
        Address.of(uri, "src_uri")
    assert reason in str(refused.value)
    assert SECRET not in str(refused.value)
    assert refused.value.__cause__ is None


def test_database_address_is_built_from_a_server_or_directory_and_a_valid_database_name(tmp_path: Path) -> None:
    staging = Address.of_location(f"mysql://ada:{SECRET}@staging:3307/")
    assert staging.with_name("x_core_1").uri == f"mysql://ada:{SECRET}@staging:3307/x_core_1"
    folder = Address.of_location(f"sqlite:///{tmp_path}")
    source = Address.of("sqlite:////elsewhere/x_core_1.sqlite")
    target = folder.with_name(source.name, like=source)
    assert target.path == f"{tmp_path}/x_core_1.sqlite"
    assert target.with_name("x_core_0").path == f"{tmp_path}/x_core_0.sqlite"
    assert target.location == folder
    for bad in ("../x", "", "a/b"):
        with pytest.raises(BadAddress):
            folder.with_name(bad)
    with pytest.raises(BadAddress, match="must name a server"):
        Address.of_location("mysql://staging/x")
