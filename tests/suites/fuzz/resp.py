"""Sends odd commands, damaged frames and floods to the Redis port.

Each step is one connection. Well-formed commands must get one well-formed reply each, however they are split into
packets. After anything else, the node must send only well-formed replies, and close once the fuzzer has finished.
"""

import asyncio
import contextlib
import random
import time
from collections import Counter, deque
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from lockd.redis_port.scripts import DIGESTS
from tests.redis_port.lock_scripts import SCRIPTS, changed
from tests.suites.fuzz.watching import Findings

HOST = "127.0.0.1"
PARALLEL = 4
ANSWER_WITHIN_S = 25.0
ABANDONED_MAX = 50

KEYS = (
    *(b"fuzz/%d" % number for number in range(4)),
    b"sentinel/held",  # Another client holds it, and must still do so at the end.
    *(b"", b"/", b"fuzz//0", b"fuzz/", b" ", b"a\r\n+OK", b"\x00", b"\xff\xfe", b"\xed\xa0\x80", "é\u202e".encode()),
    *(b"k" * length for length in (500, 512, 513, 3_000)),
)
VALUES = (b"1", b"1", b"1", b"2", b"", b"\x00\xff\r\n", b"-ERR\r\n", b"v" * 1_000, b"\xff" * 3_000)
NUMBERS = (
    *(b"%d" % number for number in (0, 1, -1, 2, 3, 15, 16, 2_000, 86_400_000, 2**31, 2**63 - 1, 2**63, -(2**63))),
    *(b"", b"+1", b"01", b"-0", b" 1", b"1 ", b"1_0", b"1.5", b"1e3", b"nan", b"inf", "٣²".encode(), b"9" * 4_400),
)
WORDS = (
    b"SET SETNX GET DEL UNLINK EXISTS TTL PTTL EXPIRE PEXPIRE EVAL EVALSHA SCRIPT LOAD FLUSH HELLO AUTH PING ECHO "
    b"SELECT CLIENT SETNAME GETNAME SETINFO LIST ID INFO ROLE SENTINEL MASTERS COMMAND EXEC FLUSHDB NX XX EX PX "
    b"EXAT PXAT KEEPTTL default"
).split()
FORMS = (
    *("SET key value NX", "SET key value NX PX number", "SET key value EX number NX", "SET key value XX PX number"),
    *("SET key value NX PX 2000", "SETNX key value", "GET key", "DEL key key", "EXISTS key key", "PTTL key", "TTL key"),
    *("EVALSHA digest 1 key value", "EVALSHA digest 1 key value 2000", "EVALSHA digest 1 key value number number"),
    *("EVALSHA digest 2 key key value number", "EVALSHA digest number key value", "EVAL value number key value"),
    *("SCRIPT LOAD value", "SCRIPT EXISTS digest value", "HELLO number", "HELLO 3", "HELLO 2 SETNAME key"),
    *("HELLO 3 AUTH value value", "AUTH value", "SELECT number", "PING value", "INFO value", "ROLE", "CLIENT LIST"),
    *("CLIENT SETNAME key", "CLIENT GETNAME", "CLIENT SETINFO LIB-NAME value", "word", "word word key"),
    *("SENTINEL GET-MASTER-ADDR-BY-NAME key", "SENTINEL SENTINELS key", "SENTINEL REPLICAS key"),
    *("SENTINEL MASTERS", "SENTINEL MASTER key", "PEXPIRE key number", "EXPIRE key number", "SCAN number MATCH key"),
    *("EVAL script 1 key value number", "EVAL script number key value 2000", "SCRIPT LOAD script", "SCAN 0"),
    *("EVAL script 1 key 1 2000", "EVAL script 2 key value value number"),
    *("EVALSHA digest 1 key 1", "EVALSHA digest 1 key 1 5000", "EVALSHA digest 1 key 1 number 0"),
)
"""The commands to send. A word in lower case is replaced by a random one of that kind."""

KINDS: dict[str, Sequence[bytes]] = {
    "key": (*KEYS, *4 * KEYS[:5]),
    "value": VALUES,
    "number": NUMBERS,
    "word": WORDS,
    "script": (
        *(script.encode() for script in SCRIPTS),
        *(b"return " + part * 3_000 for part in (b"(", b"not ", b"1 or ", b"--[=[", b"--[[]]", b"]=", b"'", b"9")),
        *(b"if 1 then " * 90, b"if nil then " + b"elseif nil then " * 95 + b"end", b"return 1" + b" and 1" * 145),
    ),
    "digest": (b"0" * 40, *(digest.encode() for digest in DIGESTS)),
}
MODES = (
    *5 * [b""],
    b"*1\r\n$5\r\nMULTI\r\n",
    b"*2\r\n$10\r\nPSUBSCRIBE\r\n$1\r\n*\r\n",
    b"*3\r\n$9\r\nSUBSCRIBE\r\n$2\r\n+a\r\n$2\r\n+b\r\n",
)
"""These openings change the replies to later commands, so they are sent only where replies are not counted."""

FRAGMENTS = (
    *(b"\r\n", b"\r", b"\n", b"\x00", b"*", b"$", b"*0\r\n", b"*-1\r\n", b"$-1\r\n", b"$?\r\n", b"%1\r\n"),
    *(b"PING\r\n", b'SET "a\\x', b"*1\r\n" * 2_000, b"*1\r\n$4\r\nQUIT\r\n"),
    *(b"POST / HTTP/1.1\r\nHost: a\r\n\r\n", b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03"),
    *(b"%s%s\r\n" % (mark, number) for mark in (b"*", b"*1\r\n$") for number in NUMBERS),
)
VALID_FLOODS = (b"\r\n", b"*1\r\n$4\r\nINFO\r\n")
FLOODS = (
    (b"", b"a"),
    (b"", b"*0\r\n"),
    (b"*", b"0"),
    (b"*1\r\n$", b"1"),
    (b"*1\r\n$536870912\r\n", b"a"),
    (b"*1000000\r\n", b"$0\r\n\r\n"),
    (b"*1000\r\n", b"$4000\r\n" + b"a" * 4_000 + b"\r\n"),
    *((b"", repeated) for repeated in VALID_FLOODS),
)
"""An opening, and what is repeated after it."""

MARK = b"the end"
Step = dict[str, Any]


def encode(words: Sequence[bytes]) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def _command(generator: random.Random) -> bytes:
    form = generator.choice(FORMS).split()
    if generator.random() < 0.2:
        place = generator.randint(1, len(form))
        form[place : place + generator.randrange(3)] = generator.choices([*KINDS], k=generator.randrange(3))
    return encode([_word(word, generator) for word in form])


def _word(word: str, generator: random.Random) -> bytes:
    if word == "script" and generator.random() < 0.7:
        return changed(generator.choice(SCRIPTS), generator)
    return generator.choice(KINDS[word]) if word in KINDS else word.encode()


def _damaged(data: bytes, generator: random.Random) -> bytes:
    for _ in range(generator.randint(1, 3)):
        starts = [0, *(place + 1 for place, byte in enumerate(data[:400]) if byte == ord("\n"))]
        place = generator.choice(starts) if generator.random() < 0.5 else generator.randint(0, len(data))
        inserted = generator.choice((b"", generator.randbytes(generator.choice((1, 30))), generator.choice(FRAGMENTS)))
        data = data[:place] + inserted + data[place + generator.choice((0, 1, 2, 10, len(data))) :]
    return data


def _steps(seed: int, until: float) -> Iterator[Step]:
    """Yields steps. Their bytes are written as Latin-1, so that a step can be saved as JSON."""
    generator = random.Random(seed)
    while time.monotonic() < until:
        kind = generator.choices(("commands", "damaged", "flood"), (40, 60, 0.5))[0]
        commands = [_command(generator) for _ in range(generator.choice((1, 2, 5, 20)))]
        step: Step = {"kind": kind, "end": generator.choices(("finish", "reset", "abandon"), (8, 1, 1))[0]}
        data = b"".join(commands)
        if kind == "commands":
            data += encode([b"PING", MARK])
            step["replies"] = len(commands) + 1
        elif kind == "damaged":
            data = _damaged(generator.choice(MODES) + data, generator)
        else:
            data, repeated = generator.choice(FLOODS)
            step |= {"repeated": repeated.decode("latin-1"), "bytes": generator.choice((50_000, 200_000, 5_000_000))}
            if repeated in VALID_FLOODS and step["end"] == "finish":
                step["bytes"] = 50_000  # The node works through all of it.
        cuts = sorted(generator.randint(0, len(data)) for _ in range(generator.choice((0, 1, 8))))
        pieces = zip([0, *cuts], [*cuts, len(data)], strict=True)
        yield step | {"pieces": [data[start:end].decode("latin-1") for start, end in pieces]}


async def _reply(reader: asyncio.StreamReader) -> bytes:
    """Reads one reply, and returns its text or its first line. Raises ValueError if it is not valid RESP."""
    line = await reader.readuntil(b"\r\n")
    mark, text = line[:1], line[1:-2]
    if mark not in b"+-:_#,$=*%~>" or b"\r" in text or b"\n" in text:
        raise ValueError(line[:200])
    if mark in b"$=" and text != b"-1":
        body = await reader.readexactly(int(text) + 2)
        if not body.endswith(b"\r\n"):
            raise ValueError(line + body[:200])
        return body[:-2]
    if mark in b"*%~>":
        for _ in range(int(text) * (2 if mark == b"%" else 1)):
            await _reply(reader)
    return line


class Fuzzer:
    def __init__(self, port: int, findings: Findings) -> None:
        self._port, self._findings = port, findings
        self._abandoned: deque[asyncio.StreamWriter] = deque()
        self.steps: Counter[str] = Counter()
        self.replies: Counter[str] = Counter()

    async def run(self, steps: Iterable[Step]) -> None:
        shared = iter(steps)
        await asyncio.gather(*(self._work(shared) for _ in range(PARALLEL)))
        for writer in self._abandoned:
            writer.transport.abort()

    async def _work(self, steps: Iterator[Step]) -> None:
        for step in steps:
            self._findings.note(step)
            self.steps[step["kind"]] += 1
            try:
                async with asyncio.timeout(ANSWER_WITHIN_S):
                    await self._perform(step)
            except ConnectionRefusedError:
                self._findings.add("the Redis port refuses connections")
                return
            except TimeoutError:
                self._findings.add(f"no reply, and no end of the connection, within {ANSWER_WITHIN_S} s", step)
            except (ValueError, asyncio.LimitOverrunError) as error:
                self._findings.add(f"a wrong reply: {error}", step)

    async def _perform(self, step: Step) -> None:
        reader, writer = await asyncio.open_connection(HOST, self._port)
        try:
            for piece in step["pieces"]:
                if not writer.is_closing():
                    writer.write(piece.encode("latin-1"))
                    await asyncio.sleep(0)
            if "repeated" in step and not writer.is_closing():
                writer.write(step["repeated"].encode("latin-1") * (step["bytes"] // len(step["repeated"])))
            if step["end"] == "finish" and "replies" in step:
                await self._expect(reader, step["replies"])
            elif step["end"] == "finish":
                with contextlib.suppress(asyncio.IncompleteReadError, OSError):
                    writer.write_eof()
                    while True:
                        self._count(await _reply(reader))
        finally:
            if step["end"] == "abandon":
                self._abandoned.append(writer)
            else:
                writer.transport.abort()
            if len(self._abandoned) > ABANDONED_MAX:
                oldest = self._abandoned.popleft()  # A writer warns if it is freed before it is closed.
                oldest.transport.abort()

    async def _expect(self, reader: asyncio.StreamReader, count: int) -> None:
        reply = b""
        for number in range(count):
            try:
                reply = await _reply(reader)
            except asyncio.IncompleteReadError, ConnectionError:
                raise ValueError(f"the connection ended after {number} of {count} replies, and {reply!r}") from None
            self._count(reply)
        if reply != MARK:
            raise ValueError(f"the last of {count} commands was answered with {reply[:200]!r}")

    def _count(self, reply: bytes) -> None:
        self.replies["errors" if reply.startswith(b"-") else "other replies"] += 1
        if b"INTERNAL" in reply.upper():
            raise ValueError(reply[:200])


def fuzz(port: int, findings: Findings, seconds: float, steps: Sequence[Step] | None = None) -> str:
    """Fuzzes the port for `seconds`, or repeats the given steps, and returns a summary."""
    fuzzer = Fuzzer(port, findings)
    asyncio.run(fuzzer.run(steps or _steps(findings.seed, time.monotonic() + seconds)))
    return f"{fuzzer.steps.total()} connections {dict(fuzzer.steps)}, {dict(fuzzer.replies)}"
