"""Provides a replica whose private parts the tests of Raft and the simulator may inspect."""

from typing import Any

from lockd.raft.replica import Replica


class OpenReplica(Replica):
    """A replica that gives its parts public names."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.batch = self._batch
        self.catch_up = self._catch_up
        self.compaction = self._compaction
        self.divergence = self._divergence
        self.engine = self._engine
        self.joiner = self._joiner
        self.journal = self._journal
        self.leadership = self._leadership
        self.members = self._members
        self.monitor = self._monitor
        self.progress = self._progress
        self.snapshots = self._snapshots
        self.succession = self._succession
        self.version_gate = self._version_gate
