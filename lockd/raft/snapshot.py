"""Creates, serves and fetches snapshots of the state.

A snapshot is one file: a header, then each record as two lengths, the key and the value. It is written from a view of
the store in the worker thread. Its manifest carries the file's SHA-256, and nothing is installed until the whole file
matches.
"""

import hashlib
import struct
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial

import structlog

from lockd.machine.constants import VERSION
from lockd.machine.state import State
from lockd.raft.codec import STATE, decode_records, stored_version
from lockd.raft.errors import CodecError, JournalCorrupt, LinkError
from lockd.raft.peer_messages import SnapshotManifest
from lockd.raft.ports import Offload, PeerLink, SnapshotFiles, Store, View
from lockd.raft.version_gate import check_version

log = structlog.get_logger("lockd.raft.snapshot")

CHUNK_BYTES = 256 * 1024
_MAGIC = b"lockd snapshot 1\n"
_LENGTHS = struct.Struct(">II")


@dataclass(frozen=True, slots=True)
class LoadedSnapshot:
    """Contains a snapshot that has been fetched, verified and decoded, and is ready to install."""

    manifest: SnapshotManifest
    state: State
    records: dict[bytes, bytes]
    peer: int
    """The node that sent it."""


class Snapshots:
    """Manages this node's snapshot files: the newest one that it created, and the one that it is fetching."""

    def __init__(self, files: SnapshotFiles, offload: Offload, *, may_serve: Callable[[], bool]) -> None:
        """Creates the manager. `may_serve` returns whether this node's state may be given to a peer."""
        self._files = files
        self._offload = offload
        self._may_serve = may_serve
        self.newest: SnapshotManifest | None = None
        self.is_creating = False
        self.is_fetching = False
        self._partial: SnapshotManifest | None = None
        """The snapshot whose fetch was interrupted. Its file is kept so that the next fetch can resume."""

    def remove_leftovers(self) -> None:
        """Removes the snapshot files that an earlier process left behind. This blocks."""
        for name in self._files.names():
            self._files.remove(name)

    # -- creating

    def create(
        self, view: View, index: int, term: int, sources: frozenset[int] = frozenset()
    ) -> Coroutine[None, None, None]:
        """Returns a coroutine that writes the state after entry `index` to a snapshot, and then closes the view."""
        assert not self.is_creating
        self.is_creating = True  # set here because the task starts later
        return self._create(view, index, term, sources)

    async def _create(self, view: View, index: int, term: int, sources: frozenset[int]) -> None:
        try:
            manifest = await self._offload(lambda: self._write(view, index, term))
            self.newest = replace(manifest, sources=sources)
            await self._offload(lambda: self._remove_created(but=_created_name(index, term)))
            log.info("snapshot created", index=index, term=term, bytes=manifest.size)
        finally:
            self.is_creating = False

    def _write(self, view: View, index: int, term: int) -> SnapshotManifest:
        name, digest, size = _created_name(index, term), hashlib.sha256(), 0

        def measured() -> Iterator[bytes]:
            nonlocal size
            for chunk in chunks(view.scan(STATE)):
                digest.update(chunk)
                size += len(chunk)
                yield chunk

        try:
            self._files.put(name, measured())
        finally:
            view.close()
        return SnapshotManifest(index, term, size, digest.digest())

    def _remove_created(self, *, but: str) -> None:
        for name in self._files.names():
            if name.startswith("made-") and name != but:
                self._files.remove(name)

    async def stream(self, manifest: SnapshotManifest, offset: int) -> AsyncIterator[bytes]:
        """Yields a snapshot's bytes from `offset`. It stops early if a newer one replaces it, and the peer asks again.

        The single worker thread runs jobs in order, so a read that was submitted while the snapshot was the newest runs
        before its file is removed.

        A file that turns out to be missing or damaged is no longer offered, so the next offer creates a new one. Only a
        transfer from the start can verify the checksum, but a peer starts again when it has received a damaged file.
        """
        name, digest, is_whole = _created_name(manifest.index, manifest.term), hashlib.sha256(), offset == 0

        def read(start: int) -> bytes:
            chunk = self._files.read(name, start, CHUNK_BYTES) if self._files.size(name) == manifest.size else b""
            digest.update(chunk)
            return chunk

        while offset < manifest.size and self.newest == manifest and self._may_serve():
            try:
                chunk = await self._offload(partial(read, offset))
            except Exception as error:
                self._withdraw(manifest, str(error))
                raise
            offset += len(chunk)
            if not chunk:
                self._withdraw(manifest, "its file is missing or has the wrong size")
                return
            if is_whole and offset == manifest.size and digest.digest() != manifest.sha256:
                self._withdraw(manifest, "its file does not match its checksum")
            yield chunk

    def _withdraw(self, manifest: SnapshotManifest, reason: str) -> None:
        if self.newest == manifest:
            self.newest = None
            log.warning("snapshot discarded", index=manifest.index, reason=reason)

    def serve(self, sha256: bytes, offset: int) -> AsyncIterator[bytes] | None:
        manifest = self.newest
        return self.stream(manifest, offset) if manifest and manifest.sha256 == sha256 else None

    # -- fetching

    def fetch(
        self, link: PeerLink, peer: int, manifest: SnapshotManifest
    ) -> Coroutine[None, None, LoadedSnapshot | None]:
        """Returns a coroutine that downloads and verifies a snapshot.

        Its result is None if the download failed. The next call resumes an interrupted download.
        """
        assert not self.is_fetching
        self.is_fetching = True
        return self._fetch(link, peer, manifest)

    async def _fetch(self, link: PeerLink, peer: int, manifest: SnapshotManifest) -> LoadedSnapshot | None:
        name = _fetched_name(manifest)
        abandoned, self._partial = self._partial, None
        try:
            if abandoned and abandoned.sha256 != manifest.sha256:
                await self._remove_fetched(abandoned)
            await self._receive(link, peer, manifest, name)
            snapshot: LoadedSnapshot = await self._offload(lambda: self._read(manifest, name, peer))
            return snapshot
        except LinkError as error:
            self._partial = manifest
            log.info("snapshot fetch interrupted", peer=peer, error=str(error))
        except CodecError as error:
            log.warning("snapshot refused", peer=peer, error=str(error))
            await self._remove_fetched(manifest)
        finally:
            self.is_fetching = False
        return None

    def discard_partial(self, applied: int) -> Coroutine[None, None, None] | None:
        """Returns a coroutine that removes the partly fetched snapshot, if the node has caught up without it."""
        if self._partial is None or self._partial.index > applied or self.is_fetching:
            return None
        obsolete, self._partial = self._partial, None
        return self._remove_fetched(obsolete)

    async def _remove_fetched(self, manifest: SnapshotManifest) -> None:
        await self._offload(lambda: self._files.remove(_fetched_name(manifest)))

    async def _receive(self, link: PeerLink, peer: int, manifest: SnapshotManifest, name: str) -> None:
        def append(start: int, chunk: bytes) -> None:
            self._check_size(name, start)
            self._files.append(name, start, chunk)

        offset = await self._offload(lambda: self._files.size(name))
        if offset >= manifest.size:
            return
        async for chunk in link.fetch(peer, manifest.sha256, offset):
            if offset + len(chunk) > manifest.size:
                raise CodecError(f"received more than the announced {manifest.size} bytes")
            await self._offload(partial(append, offset, chunk))
            offset += len(chunk)
        if offset < manifest.size:
            raise LinkError(f"received only {offset} of {manifest.size} bytes")

    def _check_size(self, name: str, size: int) -> None:
        if self._files.size(name) != size:
            raise CodecError("the fetched file was deleted or changed")

    def _read(self, manifest: SnapshotManifest, name: str, peer: int) -> LoadedSnapshot:
        """Decodes a fetched file and removes it. Raises CodecError if it does not match its manifest."""
        self._check_size(name, manifest.size)
        data = self._files.read(name, 0, manifest.size + 1)
        self._files.remove(name)
        if len(data) != manifest.size or hashlib.sha256(data).digest() != manifest.sha256:
            raise CodecError("the fetched file does not match its checksum")
        records = dict(unpack_records(data))
        check_version(stored_version(records.get), VERSION)
        try:
            state = State.restored(decode_records(iter(records.items())))
        except ValueError as error:
            raise CodecError(f"the snapshot is inconsistent: {error}") from error
        return LoadedSnapshot(manifest, state, records, peer)


def load_state(store: Store) -> State:
    """Loads the state from the store. Raises JournalCorrupt if it is damaged, and Fatal if it is too new."""
    try:
        check_version(stored_version(store.get), VERSION)  # The records of a newer version would look damaged.
        return State.restored(decode_records(store.scan(STATE)))
    except (CodecError, ValueError) as error:
        raise JournalCorrupt(f"the stored state is damaged: {error}") from error


def pack_records(records: Iterable[tuple[bytes, bytes]]) -> bytes:
    """Encodes records in the snapshot format."""
    return b"".join(chunks(iter(records)))


def _fetched_name(manifest: SnapshotManifest) -> str:
    return f"fetched-{manifest.sha256.hex()}"


def _created_name(index: int, term: int) -> str:
    return f"made-{index}-{term}"


def chunks(records: Iterator[tuple[bytes, bytes]]) -> Iterator[bytes]:
    """Encodes records in the snapshot format, and yields the result in chunks of about CHUNK_BYTES."""
    buffer = bytearray(_MAGIC)
    for key, value in records:
        buffer += _LENGTHS.pack(len(key), len(value)) + key + value
        if len(buffer) >= CHUNK_BYTES:
            yield bytes(buffer)
            buffer.clear()
    if buffer:
        yield bytes(buffer)


def unpack_records(data: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yields the records of data in the snapshot format. Raises CodecError if it is malformed."""
    if not data.startswith(_MAGIC):
        raise CodecError("not a snapshot of this format")
    at = len(_MAGIC)
    while at < len(data):
        if at + _LENGTHS.size > len(data):
            raise CodecError("the snapshot is cut short")
        key_size, value_size = _LENGTHS.unpack_from(data, at)
        at += _LENGTHS.size
        end = at + key_size + value_size
        if end > len(data):
            raise CodecError("the snapshot is cut short")
        yield data[at : at + key_size], data[at + key_size : end]
        at = end
