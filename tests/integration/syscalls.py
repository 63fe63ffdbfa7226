"""Traces a node's system calls with strace, and parses the trace.

The order in a trace is the real order: a thread returns from a call only after strace has logged its end, and enters
the next only after strace has logged its start. All nodes' times come from one machine's clock.
"""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

SENDS = frozenset({"sendmsg", "sendto", "write", "writev"})
RECEIVES = frozenset({"recvmsg", "recvfrom"})
SYNCS = frozenset({"fdatasync", "fsync"})

_LINE = re.compile(r"(?P<pid>\d+) +(?P<at>\d+\.\d+) (?P<rest>.*)")
_CALL = re.compile(r"(?P<name>\w+)\((?P<arguments>.*)")
_RESUMED = re.compile(r"<\.\.\. (?P<name>\w+) resumed>(?P<arguments>.*)")
_UNFINISHED = " <unfinished ...>"
_END = re.compile(r"\) += (?P<result>-?\d+|\?).*?(?: <(?P<took>\d+\.\d+)>)?$")
_TARGET = re.compile(r"\d+<(?P<target>(?:TCPv?6?:\[.*?\]>)|[^>]*)")
_STRING = re.compile(r'"((?:\\x[0-9a-f]{2})*)"')


def strace(trace: Path, *, sync_takes_s: float) -> list[str]:
    """Returns a wrapper command that traces a program's sends, receives and syncs, with data in hex.

    Each sync is slowed down by `sync_takes_s`, so that code which does not wait for a sync overtakes it.
    """
    calls = ",".join(sorted(SENDS | RECEIVES | SYNCS))
    options = ["-D", "-f", "-q", "-ttt", "-T", "-yy", "-xx", "-s", "65536", "--seccomp-bpf", "-e", "signal=none"]
    slow = f"inject={','.join(sorted(SYNCS))}:delay_enter={sync_takes_s * 1e6:.0f}"
    return ["strace", *options, "-e", f"trace={calls}", "-e", slow, "-o", str(trace)]


@dataclass(frozen=True, slots=True)
class Syscall:
    """One system call: the file or connection that it used, the data that it moved, and its start and end in
    seconds.
    """

    name: str
    target: str
    data: bytes
    began: float
    ended: float

    @property
    def is_of_a_connection(self) -> bool:
        return self.target.startswith("TCP")


def parse(lines: Iterable[str]) -> Iterator[Syscall]:
    """Yields the successful calls of a trace, in the order in which they ended."""
    open_calls: dict[str, tuple[float, str]] = {}
    for line in lines:
        if not (found := _LINE.match(line)):
            continue
        pid, at, rest = found["pid"], float(found["at"]), found["rest"]
        if rest.endswith(_UNFINISHED):
            open_calls[pid] = at, rest.removesuffix(_UNFINISHED)
            continue
        if resumed := _RESUMED.match(rest):
            at, beginning = open_calls.pop(pid, (at, f"{resumed['name']}("))
            rest = beginning + resumed["arguments"]
        if call := _syscall(at, rest):
            yield call


def _syscall(began: float, text: str) -> Syscall | None:
    call, end = _CALL.match(text), _END.search(text)
    if not call or not end or not end["result"].isdigit():
        return None
    target = _TARGET.match(call["arguments"])
    data = b"".join(_bytes(string) for string in _STRING.findall(call["arguments"]))
    return Syscall(
        name=call["name"],
        target=_text(target["target"]) if target else "",
        data=b"" if call["name"] in SYNCS else data[: int(end["result"])],
        began=began,
        ended=began + float(end["took"] or 0),
    )


def _bytes(escaped: str) -> bytes:
    return bytes.fromhex(escaped.replace("\\x", ""))


def _text(target: str) -> str:
    """Decodes a path, which strace escapes in the same way as data."""
    return _bytes(target).decode(errors="replace") if re.fullmatch(r"(\\x[0-9a-f]{2})+", target) else target


# ---- a message on its way


class Missing(AssertionError):
    """The trace lacks a system call that the test expects."""


@dataclass(frozen=True, slots=True)
class Logged:
    """The write that put a log entry into a node's file, and the first sync of that file after it."""

    write: Syscall
    sync: Syscall


def crossing(calls: Iterable[Syscall], names: frozenset[str], message: bytes) -> Syscall:
    """Returns the first of the named calls that carried the start of the message over a connection."""
    streams: dict[str, list[Syscall]] = {}
    for call in calls:
        if call.name in names and call.is_of_a_connection:
            streams.setdefault(call.target, []).append(call)
    holders = (_holder_of(stream, message) for stream in streams.values())
    found = [holder for holder in holders if holder is not None]
    if not found:
        raise Missing(f"no connection carried {message!r}")
    return min(found, key=lambda call: call.began)


def _holder_of(stream: list[Syscall], message: bytes) -> Syscall | None:
    offset = b"".join(call.data for call in stream).find(message)
    for call in stream:
        if 0 <= offset < len(call.data):
            return call
        offset -= len(call.data)
    return None


def logged(calls: Iterable[Syscall], message: bytes) -> Logged:
    """Returns the write and the sync with which the entry that contains this message reached the disk."""
    kept = sorted(calls, key=lambda call: call.began)
    write = next((call for call in kept if call.target.endswith(".log") and message in call.data), None)
    if write is None:
        raise Missing(f"no log file was written with {message!r}")
    for call in kept:
        if call.name in SYNCS and call.target == write.target and call.began >= write.ended:
            return Logged(write, call)
    raise Missing(f"{write.target} was not synced after the write of {message!r}")
