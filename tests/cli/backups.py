"""Provides a sample backup, and a fake node that serves backups."""

import hashlib
import json
from collections.abc import Iterator
from typing import Any

from lockd_client.proto import lockd_pb2 as pb
from tests.cli.command import ROOT
from tests.client.fake_node import FakeNode

SAMPLE = (ROOT / "tests" / "compatibility" / "backups" / "ba8620c.backup").read_bytes()


def with_head(**changes: object) -> list[bytes]:
    """Return the parts of the sample backup with other values in its header, and a checksum that fits."""
    first, head, rest = SAMPLE.split(b"\n", 2)
    lines = b"%s\n%s\n" % (first, json.dumps(json.loads(head) | changes).encode())
    records = rest[: rest.rindex(b"\nlockd backup end ")]
    return [lines, records, b"\nlockd backup end %s\n" % hashlib.sha256(lines + records).hexdigest().encode()]


class Node(FakeNode):
    """A node that sends the sample backup. The steps in `after` run once the first part has been sent."""

    def __init__(self, node_id: int = 1, *, leader_id: int = 1, is_complete: bool | None = None, index: int = 17):
        self.index = index
        is_complete = bool(leader_id) if is_complete is None else is_complete
        self.parts = with_head(node=node_id, is_complete=is_complete, index=index)
        super().__init__(node_id, leader_id=leader_id)

    @property
    def backup(self) -> bytes:
        return b"".join(self.parts)

    def Status(self, request: pb.StatusRequest, context: Any) -> pb.StatusResponse:
        status = super().Status(request, context)
        status.applied_index = self.index
        return status

    def Backup(self, request: pb.BackupRequest, context: Any) -> Iterator[pb.BackupResponse]:
        self._arrive(request, context)
        for part in self.parts:
            yield pb.BackupResponse(data=part)
            self._leave(context)
