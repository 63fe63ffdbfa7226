"""Tests that envelopes with impossible numbers are refused during decoding, before anything can overflow."""

import pytest

from lockd.proto import peers_pb2 as pb
from lockd.raft import peer_messages
from lockd.raft.errors import CodecError

TOO_LARGE = peer_messages.NUMBER_MAX + 1
SHA256 = bytes(32)


def envelope(term: int = 5, sequence: int = 1, **content: object) -> bytes:
    return pb.Envelope(term=term, sequence=sequence, **content).SerializeToString()  # type: ignore[arg-type]


@pytest.mark.parametrize(
    "data",
    [
        envelope(term=TOO_LARGE, log_query=pb.Ask()),
        envelope(sequence=2**64 - 1, log_query=pb.Ask()),
        envelope(report=pb.Report(last_index=TOO_LARGE)),
        envelope(next_node_idx=pb.NextNodeIdx(next_index=TOO_LARGE)),
        envelope(request_vote=pb.RequestVote(last_index=TOO_LARGE)),
        envelope(request_vote=pb.RequestVote(last_term=TOO_LARGE)),
        envelope(append_entries=pb.AppendEntries(commit_index=TOO_LARGE)),
        envelope(append_entries=pb.AppendEntries(prev_index=TOO_LARGE)),
        envelope(append_entries=pb.AppendEntries(prev_term=TOO_LARGE)),
        envelope(manifest=pb.Manifest(index=TOO_LARGE, term=5, size=1, sha256=SHA256)),
    ],
)
def test_peer_message_with_a_number_near_overflow_is_rejected(data: bytes):
    """A term of 2^64 - 1 would crash every node that campaigns after it, even after a restart."""
    with pytest.raises(CodecError, match=r"the number \d+; the limit is 4611686018427387904"):
        peer_messages.decode(data)


@pytest.mark.parametrize(
    "manifest",
    [
        pb.Manifest(index=9, term=5, size=0, sha256=SHA256),
        pb.Manifest(index=9, term=5, size=2**64 - 1, sha256=SHA256),
        pb.Manifest(index=9, term=5, size=1),
        pb.Manifest(index=9, term=5, size=1, sha256=bytes(1000)),
        pb.Manifest(index=9, term=6, size=1, sha256=SHA256),
    ],
)
def test_invalid_snapshot_offer_is_refused(manifest: pb.Manifest):
    """An empty snapshot, or a checksum too long for a file name, would fail in the file system and stop the node."""
    with pytest.raises(CodecError, match="a snapshot of .* is offered in term 5"):
        peer_messages.decode(envelope(manifest=manifest))


def test_empty_snapshot_manifest_is_accepted():
    assert peer_messages.decode(envelope(manifest=pb.Manifest())).content == peer_messages.SnapshotManifest()
