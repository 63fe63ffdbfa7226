"""Tests backups whose checksum is right, but whose contents cannot be restored."""

import hashlib

import pytest

from lockd.backup.format import BadBackup
from lockd.machine.apply import VERSION
from lockd.raft.codec import STATE, encode_change
from lockd.raft.snapshot import chunks
from tests.cli.backups import with_head
from tests.machine.driver import Machine, whole
from tests.support.backups import read


@pytest.fixture
def records():
    machine = Machine()
    machine.hold("a", ttl_ms=1_000)
    return sorted(map(encode_change, whole(machine.state)))


def backup(records, *, machine=VERSION, end=None):
    data = with_head(machine=machine)[0] + b"".join(chunks(iter(records)))[:end]
    return b"%s\nlockd backup end %s\n" % (data, hashlib.sha256(data).hexdigest().encode())


def test_backup_is_refused_only_if_its_machine_version_is_newer(records):
    assert list(read(backup(records)).state.holds) == [1]
    with pytest.raises(BadBackup, match=f"machine version {VERSION + 1}, .* use a newer lockd"):
        read(backup(records, machine=VERSION + 1))


@pytest.mark.parametrize(
    ("table", "message"),
    [(b"h", "lease 1 belongs to no hold"), (b"l", "lease 1, which is gone"), (b"s", "token that was never issued")],
)
def test_backup_that_lacks_a_table_is_refused(records, table, message):
    with pytest.raises(BadBackup, match=f"is inconsistent: .*{message}"):
        read(backup(record for record in records if not record[0].startswith(STATE + table)))


def test_backup_with_an_undecodable_record_is_refused(records):
    for key, _ in records:
        with pytest.raises(BadBackup, match="is inconsistent"):
            read(backup((dict(records) | {key: b"\xff"}).items()))


def test_backup_that_ends_inside_a_record_is_refused(records):
    with pytest.raises(BadBackup, match="is inconsistent: the snapshot is cut short"):
        read(backup(records, end=-1))
