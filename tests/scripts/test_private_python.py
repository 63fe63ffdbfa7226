"""Tests how the Python in the Debian packages is freed of its old folder. The suite debian-chroot tries the result."""

from pathlib import Path

import pytest

from scripts.private_python import with_system_paths


@pytest.mark.parametrize("prefix", ["/opt", "/home/ada/.conda/envs/python3.14"])
def test_paths_in_a_binary_become_the_systems_and_keep_their_length(prefix):
    binary = f"{prefix}/ssl/certs\0/dev/null\0{prefix}/share/zoneinfo".encode()
    changed = with_system_paths(binary, Path(prefix))
    assert len(changed) == len(binary)
    paths = [Path(each) for each in changed.decode().split("\0")]
    assert paths == [Path("/etc/ssl/certs"), Path("/dev/null"), Path("/usr/share/zoneinfo")]


def test_folder_whose_name_is_too_short_to_replace_is_refused():
    with pytest.raises(SystemExit, match="/py, is too short"):
        with_system_paths(b"/py/ssl", Path("/py"))
