"""Observes and triggers the transfer of snapshots in a simulated cluster."""

from typing import Any

from pysyncobj.config import SERIALIZER_STATE

from tests.raft.rig import Plain, snapshot_chunk


def snapshot_hooks(prev: Any, last: Any) -> dict[str, Any]:
    def load(file: str) -> Any:
        if last is None:
            raise SystemExit("damaged")
        return last, prev, set()

    return {
        "serializer": lambda file, data: None,
        "deserializer": load,
        "serializeChecker": lambda: SERIALIZER_STATE.NOT_SERIALIZING,
    }


def send_snapshot(plain: Plain, peer: int, term: int, *, chunks: tuple[bytes, ...] = (b"",)) -> None:
    for place, chunk in enumerate((*chunks, b"")):
        plain.receives(peer, snapshot_chunk(term, 1, (chunk, place == 0, place == len(chunks))))
