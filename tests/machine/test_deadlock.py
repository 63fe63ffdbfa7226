"""Tests that a wait that would close a cycle of agents is refused at once, with the cycle in the answer."""

import pytest

from lockd.machine.outcomes import Deadlock, Queued
from tests.machine.driver import (
    EXCLUSIVE,
    SHARED,
    Machine,
    cancel,
    granted,
    lock,
    shared,
    unlock,
)


class Agents(Machine):
    """Runs requests for agents that have one-letter names and a session each. All their requests may wait."""

    def __init__(self):
        super().__init__()
        self.one_session = self.session(10**9)

    def who(self, agent):
        return {"session": self.one_session, "agent": agent, "owner": f"thread {agent}"}

    def holds(self, agent, *names, mode=EXCLUSIVE):
        return self.hold(*names, mode=mode, **self.who(agent))

    def waits_for(self, agent, *names, mode=EXCLUSIVE):
        return self.wait(*names, mode=mode, **self.who(agent))

    def asks(self, agent, *names, mode=EXCLUSIVE):
        return self.run(lock(*names, mode=mode, wait_ms=-1, **self.who(agent)))


@pytest.fixture
def agents():
    return Agents()


def ring(outcome):
    """Formats a cycle. "a-jobs b-mail" means that a waits for jobs, which b blocks, and b waits for mail, which a
    blocks.
    """
    assert isinstance(outcome, Deadlock), outcome
    return " ".join(f"{link.agent}-{link.name}" for link in outcome.cycle)


def test_deadlock_of_two_agents_is_detected(agents):
    agents.holds("a", "jobs")
    agents.holds("b", "mail")
    agents.waits_for("a", "mail")
    assert ring(agents.asks("b", "jobs")) == "b-jobs a-mail"


def test_deadlock_of_five_agents_is_detected(agents):
    names = dict(zip("abcde", "vwxyz", strict=True))
    for agent, name in names.items():
        agents.holds(agent, name)
    for agent, name in zip("abcd", "wxyz", strict=True):
        agents.waits_for(agent, name)
    assert ring(agents.asks("e", "v")) == "e-v a-w b-x c-y d-z"


def test_deadlock_cycle_reports_each_session_and_owner(agents):
    agents.holds("a", "jobs")
    agents.holds("b", "mail")
    agents.waits_for("a", "mail")
    (first, second) = agents.asks("b", "jobs").cycle
    assert (first.owner, first.session) == ("thread b", agents.one_session)
    assert (second.owner, second.session) == ("thread a", agents.one_session)


def test_caller_waiting_for_a_lock_that_it_holds_is_reported_as_a_deadlock(agents):
    agents.holds("a", "jobs")
    assert ring(agents.asks("a", "jobs")) == "a-jobs"


def test_reader_waiting_for_its_own_lock_exclusively_is_a_deadlock(agents):
    agents.holds("a", "jobs", mode=SHARED)
    assert ring(agents.asks("a", "jobs", mode=EXCLUSIVE)) == "a-jobs"


def test_request_refused_as_a_deadlock_is_not_queued(agents):
    agents.holds("a", "jobs")
    token = agents.holds("b", "mail")
    waiting = agents.waits_for("a", "mail")
    agents.asks("b", "jobs")
    assert agents.lock_state("jobs").waiters == ()
    agents.run(unlock(token))
    assert granted(agents.last_answer(waiting))


def test_non_blocking_request_is_never_a_deadlock(agents):
    agents.holds("a", "jobs")
    assert not isinstance(agents.run(lock("jobs", **agents.who("a"))), Deadlock)


# -- through sets


def test_deadlock_through_a_waiting_lock_set_is_detected(agents):
    """Agent b waits for both locks because mail is held, and so is ahead of anyone who wants jobs."""
    agents.holds("a", "mail")
    agents.holds("b", "post")
    agents.waits_for("b", "jobs", "mail")
    assert ring(agents.asks("a", "jobs")) == "a-jobs b-mail"


def test_any_name_of_a_lock_set_can_cause_a_deadlock(agents):
    agents.holds("a", "jobs")
    agents.holds("b", "mail")
    agents.waits_for("a", "mail")
    assert ring(agents.asks("b", "free", "jobs")) == "b-jobs a-mail"


# -- through queues


def test_deadlock_through_an_earlier_waiter_is_detected(agents):
    """Agent c wants to read a lock that a is waiting to write, while a waits for a lock that c holds."""
    agents.holds("x", "jobs", mode=SHARED)
    agents.holds("c", "mail")
    agents.waits_for("a", "jobs", "mail")
    assert ring(agents.asks("c", "jobs", mode=SHARED)) == "c-jobs a-mail"


def test_deadlock_of_a_writer_with_an_earlier_queued_reader_is_detected(agents):
    """Agent r1 waits for a lock that z holds. In the queue between r1 and z there is a reader, but no writer."""
    agents.holds("x", "jobs")
    agents.holds("z", "mail")
    agents.waits_for("r1", shared("jobs"), "mail")
    agents.waits_for("r2", "jobs", mode=SHARED)
    assert ring(agents.asks("z", "jobs")) == "z-jobs r1-mail"


def test_deadlock_through_a_queued_writer_and_the_reader_ahead_is_detected(agents):
    agents.holds("x", "jobs")
    agents.holds("z", "mail")
    agents.waits_for("r1", shared("jobs"), "mail")
    agents.waits_for("w", "jobs")
    assert ring(agents.asks("z", "jobs", mode=SHARED)) == "z-jobs w-jobs r1-mail"


def test_reader_does_not_deadlock_with_an_earlier_queued_reader(agents):
    agents.holds("x", "jobs")
    agents.holds("z", "mail")
    agents.waits_for("r1", shared("jobs"), "mail")
    assert agents.asks("z", "jobs", mode=SHARED) == Queued(1)


def test_deadlock_is_detected_even_if_an_anonymous_writer_is_ahead_in_the_queue(agents):
    agents.holds("x", "jobs")
    agents.holds("z", "mail")
    agents.waits_for("r1", shared("jobs"), "mail")
    agents.wait("jobs")
    assert ring(agents.asks("z", "jobs")) == "z-jobs r1-mail"


def test_deadlock_with_one_of_several_shared_holders_is_detected(agents):
    agents.holds("a", "jobs", mode=SHARED)
    agents.holds("b", "jobs", mode=SHARED)
    agents.holds("c", "mail")
    agents.waits_for("b", "mail")
    assert ring(agents.asks("c", "jobs")) == "c-jobs b-mail"


# -- no false alarm


@pytest.mark.parametrize("mode", [EXCLUSIVE, SHARED], ids=str)
def test_threads_of_one_session_contending_for_one_lock_never_deadlock(agents, mode):
    """The threads or tasks of one client take the same lock in turn, again and again."""
    threads = [f"thread {number}" for number in range(16)]
    for _ in range(3):
        for thread in threads:
            assert not isinstance(agents.asks(thread, "jobs", mode=mode), Deadlock)
        while tokens := agents.tokens("jobs"):
            agents.run(*map(unlock, tokens))


def test_threads_with_the_same_name_in_different_sessions_are_not_mistaken_for_a_deadlock(agents):
    agents.hold("jobs", session=agents.session(), agent="a")
    agents.hold("mail", agent="a")
    agents.holds("a", "post")
    assert agents.asks("a", "jobs") == Queued(0)
    assert agents.asks("a", "mail") == Queued(0)


def test_lock_request_that_identifies_no_thread_or_task_skips_deadlock_detection(agents):
    agents.hold("jobs", session=agents.one_session)
    agents.wait("jobs", session=agents.one_session)
    agents.hold("mail")
    agents.wait("mail")


def test_lock_request_that_would_not_cause_a_deadlock_is_queued(agents):
    agents.holds("a", "jobs")
    agents.holds("b", "mail")
    agents.waits_for("a", "mail")
    agents.waits_for("c", "jobs")
    assert agents.asks("d", "mail") == Queued(1)


def test_caller_that_holds_no_locks_can_queue_behind_its_own_request_without_a_deadlock(agents):
    """The agent's previous wait is being cancelled, but the Cancel is still in flight."""
    agents.holds("x", "jobs")
    old = agents.waits_for("a", "jobs")
    assert agents.asks("a", "jobs") == Queued(1)
    agents.run(cancel(old))
    assert agents.lock_state("jobs").waiters_count == 1


def test_queueing_twice_for_a_lock_that_someone_else_holds_is_not_a_deadlock(agents):
    """Only an agent's holds can close a cycle, and here it holds an unrelated lock."""
    agents.holds("x", "jobs")
    agents.holds("a", "mail")
    agents.waits_for("a", "jobs")
    assert agents.asks("a", "jobs") == Queued(1)


def test_deadlock_is_reported_even_if_a_timeout_would_resolve_it(agents):
    """The cycle includes a wait with a timeout and a lease, but the request is refused without waiting for either."""
    agents.hold("jobs", ttl_ms=0, **agents.who("a"))
    agents.holds("b", "mail")
    agents.wait("mail", **{**agents.who("a"), "wait_ms": 100})
    assert ring(agents.asks("b", "jobs")) == "b-jobs a-mail"
    agents.entry(at=101)
    assert agents.asks("b", "jobs") == Queued(0)


def test_waiting_for_a_lock_delay_is_not_a_deadlock(agents):
    session = agents.session(100)
    agents.hold("jobs", session=session, agent="a", lock_delay_ms=60_000)
    agents.holds("b", "mail")
    agents.entry(at=101)
    assert agents.asks("b", "jobs") == Queued(0)


# -- the search limit


def test_lock_request_is_queued_and_flagged_if_deadlock_detection_reaches_its_search_limit(agents, monkeypatch):
    monkeypatch.setattr("lockd.machine.deadlock.CYCLE_SEARCH_MAX", 3)
    monkeypatch.setattr("lockd.machine.deadlock.CYCLE_SEARCH_MIN", 0)
    for agent, name in zip("abcde", "vwxyz", strict=True):
        agents.holds(agent, name)
    for agent, name in zip("abcd", "wxyz", strict=True):
        agents.waits_for(agent, name)
    assert agents.asks("e", "v") == Queued(0, unchecked=True)
