"""How much memory the rows of the state take: about, and rather too much than too little.

Each row counts by itself, indices included, whatever it shares with others. So the sum is the same on every node, after
a restart and from a snapshot. Of a row with one name and short texts that is a constant; here are the constants, and
what is beyond them.
"""

from collections.abc import Iterable

from lockd.machine.tables import Credential, Entry, Hold, Lease, Link, Mark, Record, Waiter

ROW_BYTES = {
    "leases": 720,
    "holds": 650,
    "waiters": 650,
    "delays": 900,
    "records": 650,
    "marks": 500,
    "nodes": 500,
    "registry": 300,
    "credentials": 700,
    "quotas": 1500,
}
"""By table."""

_HELD, _WAITED_FOR, _NAMED = 480, 900, 80
"""A name, by what stands on it."""

_AGENT, _PAIR, _LINK, _RANGE = 500, 180, 300, 160


def of_hold(hold: Hold) -> int:
    return len(hold.wants) * _HELD + _of_request(hold)


def of_waiter(waiter: Waiter) -> int:
    return len(waiter.wants) * _WAITED_FOR + _of_request(waiter)


def _of_request(row: Hold | Waiter) -> int:
    if len(row.wants) == 1 and not row.metadata:  # as nearly all
        texts = f"{row.owner}{row.reason}{row.agent}{row.wants[0].name}"
        if texts.isascii():
            return len(texts) + (_AGENT if row.agent else 0)
    size = _texts((row.owner, row.reason, row.agent, *[name for name, _ in row.wants]))
    if row.agent:
        size += _AGENT
    if row.metadata:
        size += sum([_PAIR + _texts(pair) for pair in row.metadata])
    return size


def of_record(record: Record) -> int:
    if not (record.names or record.cycle):
        return 0
    return len(record.names) * _NAMED + _texts(record.names) + sum(map(_of_link, record.cycle))


def _of_link(link: Link) -> int:
    return _LINK + _texts((link.owner, link.agent, link.name))


def of_lease(lease: Lease) -> int:
    return _texts((lease.owner,)) if lease.owner else 0


def of_mark(mark: Mark | None) -> int:
    return len(mark.answered.ranges) * _RANGE if mark else 0


def of_entry(entry: Entry) -> int:
    return _texts((entry.name,))


def of_credential(credential: Credential) -> int:
    return len(credential.prefixes) * _NAMED + _texts(credential.prefixes)


def _texts(texts: Iterable[str]) -> int:
    """Python takes up to four bytes for each character of a text that is not ASCII alone."""
    return sum([len(text) if text.isascii() else 4 * len(text) for text in texts])
