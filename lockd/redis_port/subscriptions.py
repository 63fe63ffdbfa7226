"""Serves subscriptions to Sentinel's events. The functions take the arguments after the command's name."""

from fnmatch import fnmatchcase

from lockd.redis_port.errors import RedisError, unsupported
from lockd.redis_port.resp import Pushes, Reply
from lockd.redis_port.session import Session

CHANNELS_MAX, CHANNEL_BYTES_MAX = 16, 64

_EVENTS = b"+switch-master switch-master +sdown -sdown +odown -odown +slave +sentinel +slave-reconf-done".split()
"""A pattern is accepted if it matches one of these, or starts with + or - as the names of all events do."""


def subscribe(session: Session, names: list[bytes], *, are_patterns: bool = False) -> Reply:
    """Subscribes to channels or patterns. Only Sentinel's are accepted, since no other ever gets a message."""
    own, kind = (session.patterns, "psubscribe") if are_patterns else (session.channels, "subscribe")
    if len(own.union(names)) > CHANNELS_MAX:
        raise RedisError(f"a connection may subscribe to at most {CHANNELS_MAX} channels")
    if not all(_is_for_events(name, is_pattern=are_patterns) for name in names):
        raise unsupported(f"{kind.upper()} to anything but Sentinel's events")
    replies: list[list[Reply]] = []
    for name in names:
        own.add(name)
        replies.append([kind, name, session.subscriptions])
    return Pushes(replies)


def _is_for_events(name: bytes, *, is_pattern: bool) -> bool:
    if len(name) > CHANNEL_BYTES_MAX:
        return False
    return name.startswith((b"+", b"-")) or (is_pattern and any(fnmatchcase(event, name) for event in _EVENTS))


def unsubscribe(session: Session, names: list[bytes], *, are_patterns: bool = False) -> Reply:
    own, kind = (session.patterns, "punsubscribe") if are_patterns else (session.channels, "unsubscribe")
    replies: list[list[Reply]] = []
    for name in names or sorted(own):
        own.discard(name)
        replies.append([kind, name, session.subscriptions])
    return Pushes(replies or [[kind, None, session.subscriptions]])


def messages(session: Session, channel: bytes, text: bytes) -> list[list[Reply]]:
    """Returns the messages that a session gets for one event."""
    found: list[list[Reply]] = [["message", channel, text]] if channel in session.channels else []
    return found + [
        ["pmessage", each, channel, text] for each in sorted(session.patterns) if fnmatchcase(channel, each)
    ]
