"""Tests how the Go client finds the user's name for its default owner."""

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.packaging.clients.programs import CLIENTS

MAIN = """
func main() { fmt.Print(userName(os.Args[1], os.Args[2])) }
"""
PASSWD = """\
#former:x:1000:1000::/:/bin/sh

ada:x:1000:2000::/home/ada:/bin/sh
alias:x:1000:2000::/home/ada:/bin/sh
"""


def test_go_client_does_not_import_the_package_that_crashes_static_programs() -> None:
    assert [file.name for file in (CLIENTS / "go").rglob("*.go") if '"os/user"' in file.read_text()] == []


@pytest.mark.needs("Go")
@pytest.mark.skipif(not shutil.which("go"), reason="Go is not installed")
def test_user_name_comes_from_the_password_file_then_the_environment_then_the_user_id(tmp_path: Path) -> None:
    source = (CLIENTS / "go" / "owner.go").read_text()
    (tmp_path / "owner.go").write_text(source.replace("package lockd", "package main") + MAIN)
    subprocess.run(["go", "build", "owner.go"], cwd=tmp_path, check=True)

    def user_name(uid: str, **environment: str) -> str:
        return subprocess.check_output([tmp_path / "owner", PASSWD, uid], env=environment, text=True)

    assert user_name("1000", USER="grace") == "ada"
    assert user_name("2000", USER="grace") == "grace"
    assert user_name("2000", LOGNAME="grace") == "grace"
    assert user_name("-1", USERNAME="grace") == "grace"
    assert user_name("2000") == "2000"
