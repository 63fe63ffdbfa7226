"""Provides hand-written lock scripts of each form, and seeded changes to them."""

import random
import re

GET, DEL = "redis.call('get', KEYS[1])", "redis.call('del', KEYS[1])"
EXTEND = "redis.call('pexpire', KEYS[1], ARGV[2])"
SET = "redis.call('set', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2])"

RELEASES = (
    f"if {GET} == ARGV[1] then return {DEL} else return 0 end",
    'if redis.call("GET",KEYS[1])==ARGV[1]\r\nthen\r\n\treturn redis.call("DEL",KEYS[1])\r\nend\r\nreturn 0',
    f"-- Only the owner's.\nif ((ARGV[1]) == {GET}) then --[[ it is\nours ]] {DEL}; return 1; end; return 0;",
    f"local key = KEYS[1] local held = redis.pcall('get', key) if held ~= ARGV[1] then return 0 end return {DEL}",
    f"return {GET} == ARGV[1] and redis.call('unlink', KEYS[1]) or 0",
    f"local n = 0 if redis.call('exists', KEYS[1]) > 0 and {GET} == tostring(ARGV[1]) then n = {DEL} end return n",
)
EXTENSIONS = (
    f"if {GET} == ARGV[1] then return {EXTEND} else return 0 end",
    f"if {GET} ~= ARGV[1] then return 0 end redis.call('PEXPIRE', KEYS[1], tonumber(ARGV[2])) return 1",
    f"if {GET} == ARGV[1] then redis.call('set', KEYS[1], ARGV[1], 'XX', 'PX', ARGV[2]) return 1 end return 0",
)
ACQUISITIONS = (
    f"if redis.call('setnx', KEYS[1], ARGV[1]) == 1 then return {EXTEND} else return 0 end",
    f"return {SET} and 1 or 0",
    "if redis.call('exists', KEYS[1]) == 1 then return 0 end redis.call('psetex', KEYS[1], ARGV[2], ARGV[1]) return 1",
)
OTHERS = (
    f"local held = {GET} if not held then return -1 elseif held == ARGV[1] then return {DEL} else return false end",
    f"if {GET} == ARGV[1] then return redis.call('expire', KEYS[1], ARGV[2]) end",
    f"if {GET} == ARGV[1] then return redis.call('pexpire', KEYS[1], ARGV[2] * 1000) == 1 end return 'lost'",
    f"return {SET}",
    f"local reply = {SET} if reply and reply.ok == 'OK' then return ARGV[1] end return nil",
    f"if {SET} then return 1 end if {GET} == ARGV[1] then {EXTEND} return 2 end return 0",
    f"if {SET} or {GET} == ARGV[1] then return true end return false",
    f"local held = {GET} if held == false then return 0 end return held == ARGV[1] and 1 or -1",
    "if redis.call('setnx', KEYS[1], 1) == 1 then redis.call('expire', KEYS[1], 3000) return 1 end return 0",
    f"if {GET} == KEYS[2] then return {DEL} end return 0",
)
SCRIPTS = (*RELEASES, *EXTENSIONS, *ACQUISITIONS, *OTHERS)
"""Each takes a key, a value and a TTL. The last one has its value in KEYS[2]."""

_PIECE = re.compile(r"\s+|\w+|[=~<>]=|.", re.DOTALL)
_WORDS = (
    "get del unlink exists expire pexpire set setnx setex psetex incr persist getset pttl NX XX EX PX GET OK",
    "== ~= < > <= >= = and or * - + ..",
    "0 1 2 3 01 1.0 1e3 1000 true false nil",
    "KEYS ARGV held key n reply redis tonumber tostring call pcall ok",
    "if then else elseif end return local not do",
)
_KINDS = [words.split() for words in _WORDS]
_MARKS = [*"()[],;.'\"\\#\n\r\0 ", "--", "--[[", "]]", "--[=[", "]=]", "[[", "\xa0"]
_STATEMENTS = (f" {DEL} ", f" {EXTEND} ", f" {SET} ", " return 1 ", " local held = 1 ", " held = ARGV[1] ", " not ")


def changed(script: str, generator: random.Random) -> bytes:
    """Returns a script with up to three small changes. Many of the results are still valid Lua."""
    pieces = _PIECE.findall(script)
    for _ in range(generator.choice((1, 1, 1, 2, 3))):
        place, other = generator.randrange(len(pieces)), generator.randrange(len(pieces))
        similar = [(at, kind) for at, piece in enumerate(pieces) for kind in _KINDS if piece in kind]
        match generator.choice(("similar", "similar", "similar", "remove", "insert", "statement", "swap")):
            case "similar" if similar:
                place, kind = generator.choice(similar)
                pieces[place] = generator.choice(kind)
            case "remove":
                pieces[place : place + generator.choice((1, 1, 2, 4, 12))] = [""]
            case "insert":
                pieces.insert(place, generator.choice(generator.choice([*_KINDS, _MARKS, _MARKS])))
            case "statement":
                pieces.insert(place, generator.choice(_STATEMENTS))
            case _:
                pieces[place], pieces[other] = pieces[other], pieces[place]
    return "".join(pieces).encode()
