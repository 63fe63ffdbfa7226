"""What this node has to say to its peers, kept back until the write that covers it."""

from collections import defaultdict

from . import envelopes
from .envelopes import Content, Envelope
from .gate import Gate
from .journal import Journal
from .ports import Link


class Outbox:
    def __init__(self, link: Link, connected: set[int], gate: Gate, journal: Journal) -> None:
        """connected: the peers that frames can reach, as the replica knows them at any time. gate: knows this node's
        machine version. journal: knows its disk.
        """
        self._link, self._connected, self._gate = link, connected, gate
        self._journal = journal
        self._entries: list[tuple[int, int, Content]] = []
        """A leader's."""
        self._kept: list[tuple[int, int, Content]] = []
        self._sequences: defaultdict[int, int] = defaultdict(int)

    def put(self, peer: int, term: int, content: Content) -> None:
        """term: ours, at the moment to which the content belongs."""
        (self._entries if envelopes.is_append(content) else self._kept).append((peer, term, content))

    def send_entries(self) -> None:
        """A leader's entries leave while it writes them itself (Ongaro, Consensus, 10.2.1).

        Its own copy counts in a later tick, and its term and vote were on disk before it asked for votes.
        """
        entries, self._entries = self._entries, []
        self._send(entries)

    def send(self) -> None:
        if self._entries or self._kept:
            kept, self._entries, self._kept = [*self._entries, *self._kept], [], []
            self._send(kept)

    def _send(self, messages: list[tuple[int, int, Content]]) -> None:
        knows, wanted, disk = self._gate.knows, self._gate.wanted, self._journal.disk
        for peer, term, content in messages:
            if peer in self._connected:
                self._sequences[peer] += 1
                envelope = Envelope(term, self._sequences[peer], content, knows, disk, wanted)
                self._link.send(peer, envelopes.encode(envelope))
