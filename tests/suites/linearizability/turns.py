"""Defines what clients do in one turn. A turn ends every hold and session that it began, so the model keeps few."""

from collections.abc import Callable, Sequence

from tests.suites.linearizability.client import PAUSE_MAX_S, Client
from tests.suites.linearizability.stub_client import StubClient
from tests.support.eventually import sleep_in_real_time

TRIES, WAITS, LEASES, OBJECTS = "try/", "wait/", "lease/", "object/"
"""Each group of locks has its own clients, and is checked by itself, which keeps the checker's search small."""
NAMES = {TRIES: "abc", WAITS: "ab", LEASES: "abc"}
MODES = ("EXCLUSIVE", "SHARED")

TTL_S = 2.0
"""This is the shortest TTL that a cluster allows by default."""
RENEWAL_TTLS_S = (TTL_S, TTL_S, 1.5 * TTL_S)
SHORT_WAIT_S, LONG_WAIT_S = 0.2, 5.0
RACE_S = 0.15
"""A late renewal is sent up to about this long before or after its lease ends."""
TIMELY_RENEWALS_MAX = 8

SECOND_UNLOCK_CHANCE = 0.1
CANCEL_CHANCE = 0.2


def lock_and_unlock(client: Client) -> None:
    """Takes a lock or a set of two, with or without a TTL, and releases it."""
    token = client.lock(_pick_modes(client), client.rng.choice([0, TTL_S]))
    if not token:
        return
    client.unlock(token)
    if client.rng.random() < SECOND_UNLOCK_CHANCE:
        client.unlock(token)


def let_lock_expire(client: Client) -> None:
    """Takes a lock, polls it until it has expired, and then tries to release it."""
    name = _pick_name(client)
    token = client.lock({name: client.rng.choice(MODES)}, TTL_S)
    if not token:
        return
    is_held = True
    while is_held and not client.is_finishing:
        is_held = any(holder.token == token for holder in client.holders_of(name))
    client.unlock(token)


def wait_and_unlock(client: StubClient, session: int = 0) -> None:
    """Waits for a lock or a set of two, and releases it or cancels the request."""
    modes = _pick_modes(client)
    ttl_s = 0 if session else TTL_S
    if client.rng.random() < CANCEL_CHANCE:
        client.lock_and_cancel(modes, ttl_s, wait_s=LONG_WAIT_S, session=session)
        return
    wait_s = client.rng.choice([SHORT_WAIT_S, LONG_WAIT_S, LONG_WAIT_S])
    if token := client.lock(modes, ttl_s, wait_s=wait_s, session=session):
        sleep_in_real_time(client.rng.uniform(0, 2 * SHORT_WAIT_S))
        client.unlock(token)


def wait_in_session(client: StubClient) -> None:
    """Opens a session for one wait."""
    if session := client.open_session(TTL_S):
        wait_and_unlock(client, session)
        client.close_session(session)


def renew_until_late(client: Client) -> None:
    """Takes a lock, renews it in time for a while, and then just as it expires. The TTL of the renewals varies."""
    if token := client.lock({_pick_name(client): "SHARED"}, TTL_S):
        _renew_until_late(client, lambda ttl_s: client.renew(token, ttl_s), RENEWAL_TTLS_S)
        client.unlock(token)


def keep_alive_until_late(client: StubClient) -> None:
    """Takes a lock in a session, renews that in time for a while, and then just as it expires."""
    if session := client.open_session(TTL_S):
        client.lock({_pick_name(client): "SHARED"}, 0, session=session)
        _renew_until_late(client, lambda ttl_s: client.keep_alive(session, ttl_s), [TTL_S])
        client.close_session(session)


def wait_until_session_ends(client: StubClient) -> None:
    """Lets a session expire while it holds one lock and waits for another, which the client itself holds."""
    held, awaited = f"{client.group}{client.name}/held", f"{client.group}{client.name}/awaited"
    if token := client.lock({awaited: "EXCLUSIVE"}, 0):
        if session := client.open_session(TTL_S):
            client.lock({held: "EXCLUSIVE"}, 0, session=session)
            client.lock({awaited: "EXCLUSIVE"}, 0, wait_s=LONG_WAIT_S, session=session)
            client.close_session(session)
        client.unlock(token)


def read_holders(client: Client) -> None:
    client.holders_of(_pick_name(client))
    client.list_all()


def read_queue(client: StubClient) -> None:
    client.get(_pick_name(client))


def _renew_until_late(client: Client, renew: Callable[[float], bool], ttls_s: Sequence[float]) -> None:
    ttl_s = TTL_S
    for _ in range(client.rng.randint(1, TIMELY_RENEWALS_MAX)):
        sleep_in_real_time(client.rng.uniform(0, TTL_S / 4))
        ttl_s = client.rng.choice(ttls_s)
        if not renew(ttl_s) or client.is_finishing:
            return
    is_renewed = True
    while is_renewed and not client.is_finishing:
        due = client.calls[-1].sent + ttl_s + client.rng.uniform(-RACE_S, RACE_S)
        sleep_in_real_time(due - client.now() - PAUSE_MAX_S / 2)
        ttl_s = client.rng.choice(ttls_s)
        is_renewed = renew(ttl_s)


def _pick_name(client: Client) -> str:
    return client.group + client.rng.choice(NAMES[client.group])


def _pick_modes(client: Client) -> dict[str, str]:
    names = client.rng.sample(NAMES[client.group], client.rng.choice([1, 1, client.largest_set]))
    return {client.group + name: client.rng.choice(MODES) for name in names}
