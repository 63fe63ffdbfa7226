"""Defines the storage and network interfaces that a replica needs. The daemon and the simulator implement them."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from typing import Any, Protocol


class View(Protocol):
    """A read-only view of a store at one moment."""

    def get(self, key: bytes) -> bytes | None:
        """Returns the value of a key, or None. Any thread may call this. It can be slow if the key is missing."""

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yields the records whose keys have this prefix, in key order from `start`. Any thread may call this."""

    def close(self) -> None: ...


class Store(Protocol):
    """An ordered key-value store. Keys must not begin with a zero byte."""

    will_reopen: bool
    """Whether the next write will also try to reopen the database, which takes as long as several writes."""
    is_slow: bool
    """Whether even a small write must leave the event loop free. The replica sets this."""

    def get(self, key: bytes) -> bytes | None:
        """Returns the value of a key, or None. Any thread may call this."""

    def scan(self, prefix: bytes, start: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        """Yields the records whose keys have this prefix, in key order from `start`."""

    async def write(self, batch: Mapping[bytes, bytes | None]) -> None:
        """Writes a batch atomically and syncs it to disk. A value of None deletes its key."""

    def view(self) -> View:
        """Returns a view of the store that later writes do not affect."""


class SnapshotFiles(Protocol):
    """Stores snapshot files by name. Every method blocks, so call them outside the event loop."""

    def put(self, name: str, chunks: Iterable[bytes]) -> None:
        """Writes a file atomically and syncs it to disk."""

    def size(self, name: str) -> int:
        """Returns the size of a file in bytes, or 0 if it does not exist."""

    def read(self, name: str, offset: int, size: int) -> bytes:
        """Returns up to `size` bytes from `offset`. The result is empty at the end of the file."""

    def append(self, name: str, offset: int, data: bytes) -> None:
        """Truncates a file to `offset` bytes and appends `data`, without syncing. Offset 0 creates the file."""

    def names(self) -> list[str]: ...

    def remove(self, name: str) -> None:
        """Removes a file if it exists."""


class LinkEvents(Protocol):
    """Receives a link's notifications. The methods run on the event loop and must not raise."""

    def link_up(self, peer: int) -> None:
        """Reports that frames can now be sent to the peer."""

    def link_down(self, peer: int) -> None:
        """Reports that the connection to the peer was lost or could not be established."""

    def link_refused(self, peer: int) -> None:
        """Reports that the peer's host refused the connection, which means that its process is dead."""

    def on_duplicate(self, node: int, detail: str) -> None:
        """Reports that two running processes claim this node ID. `detail` says where they are."""

    def own_cluster(self) -> tuple[int, int]:
        """Returns this node's cluster ID and the log index that set it. The index is 0 until the ID is settled."""

    def on_peer_cluster(self, peer: int, cluster_id: int, since: int) -> None:
        """Reports the own_cluster() of a peer that this node has dialled, or zeros if the peer did not say."""

    def on_frame(self, peer: int, connection: int, data: bytes) -> None:
        """Delivers a frame from a peer. `connection` is higher for each later connection from the same peer."""

    def open_snapshot(self, sha256: bytes, offset: int) -> AsyncIterator[bytes] | None:
        """Returns the bytes of the snapshot that a peer asked for, from `offset`, or None if it does not exist."""


class PeerLink(Protocol):
    """Carries frames between authenticated peers, in order and at most once.

    No frame from an old connection is delivered after a frame from a newer one.
    """

    async def start(self, events: LinkEvents) -> None: ...

    async def stop(self) -> None: ...

    def send(self, peer: int, data: bytes) -> None:
        """Sends a frame to a peer, or drops it silently if there is no connection."""

    def fetch(self, peer: int, sha256: bytes, offset: int) -> AsyncIterator[bytes]:
        """Yields a peer's snapshot in chunks from `offset`, with flow control.

        Raises LinkError if the peer refuses or the connection breaks.
        """


type Offload = Callable[[Callable[[], object]], Awaitable[Any]]
"""Runs a blocking function in the node's single worker thread."""
