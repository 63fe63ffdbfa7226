"""Attaches the history and its background jobs to a replica."""

from collections.abc import AsyncIterator, Callable, Coroutine

from lockd.config.values import HistoryLimits
from lockd.history.export import HISTORY_ID, export
from lockd.history.maintenance import Maintenance
from lockd.history.recorder import History
from lockd.machine.state import State
from lockd.raft.journal import WriteBatch
from lockd.raft.ports import Offload, PeerLink, Store


class AttachedHistory(History):
    """A history that a replica drives through the Recorder protocol. The replica supplies the last three arguments."""

    def __init__(
        self,
        store: Store,
        link: PeerLink,
        offload: Offload,
        retention: HistoryLimits,
        state: State,
        batch: WriteBatch,
        wake: Callable[[], None],
    ) -> None:
        super().__init__(store, state, offload, retention)
        self._maintenance = Maintenance(self, link, batch, wake)

    def step(self, now: float, peers: set[int]) -> Coroutine[None, None, None] | None:
        """Creates the rows for the entries since the last step, and returns the job that is due now, if any."""
        self.flush()
        return self._maintenance.next_job(now, peers)

    def serve(self, sha256: bytes, offset: int) -> AsyncIterator[bytes] | None:
        """Returns the history's chunks if a peer's snapshot request asks for the history, and otherwise None."""
        return export(self, offset) if sha256 == HISTORY_ID else None
