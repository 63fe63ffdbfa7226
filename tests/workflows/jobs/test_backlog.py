"""Tests which unfinished jobs have their turn, in each supported job database, and how slots are shared."""

import math
import threading

from lockd.workflows.handover.workflow import place_of as place_of_handover
from lockd.workflows.jobs import Backlog, State, Submission, slots
from lockd.workflows.jobs.claims import Claim
from lockd.workflows.jobs.slots import Slots
from lockd.workflows.steps import Place
from tests.support.eventually import TIMEOUT_S, eventually
from tests.workflows.jobs.progress import take

KIND = "handover"


def place_of(id, spec, memory):
    return Place(queue=id[0], name=id, is_under_way=memory.get("goes_on", False))


def due(backlog):
    return [entry.ref.id for entry in backlog.read().due]


def claim(jobs, id):
    taken = Claim(jobs.database, jobs.get(KIND, id).number, 1)
    taken.take(0)
    return taken


def test_only_the_oldest_unfinished_job_of_each_queue_has_its_turn(jobs):
    for id in ("a1", "a2", "b1", "a3", "a4"):
        jobs.submit(KIND, Submission({}, {"queue": id[0]}, id=id))
    jobs.submit("event", Submission({}, id="c1"))
    backlog = Backlog(jobs.database, KIND, place_of)
    assert due(backlog) == ["a1", "b1"]
    claim(jobs, "a1").write({"state": State.FAILED, "ended_ms": 1})
    assert due(backlog) == ["a2", "b1"]
    claim(jobs, "a3").write({"state": State.RUNNING, "memory": {"goes_on": True}})
    assert due(backlog) == ["a3", "b1"]
    assert backlog.explain(jobs.get(KIND, "a2")).waits_for == ("a3",)
    assert [job.id for job in jobs.competitors(jobs.get(KIND, "a2").number, "queue", "a")] == ["a1", "a3"]
    assert [job.id for job in jobs.competitors(jobs.get(KIND, "a4").number, "queue", "a")] == ["a1", "a2", "a3"]


def test_cancelled_job_is_rolled_back_without_waiting_for_its_turn(local_jobs):
    for id in ("a1", "a2"):
        local_jobs.submit(KIND, Submission({}, id=id))
    claim(local_jobs, "a2")
    local_jobs.cancel(KIND, "a2")
    assert due(Backlog(local_jobs.database, KIND, place_of)) == ["a1", "a2"]


def test_handovers_to_one_target_take_turns_in_the_order_of_their_submission(local_jobs):
    targets = {"old": "mysql://ada@db/x_core", "new": "mysql://bob:pw@db:3306/X_core", "other": "mysql://ada@db/y_core"}
    for id, target in targets.items():
        local_jobs.submit(KIND, Submission({"tgt_uri": target}, id=id))
    backlog = Backlog(local_jobs.database, KIND, place_of_handover)
    assert due(backlog) == ["old", "other"]
    assert backlog.explain(local_jobs.get(KIND, "new")).waits_for == ("handover:old",)


LANES = {"full": math.inf, "other": math.inf, "small": 1}


def test_lane_gets_its_share_of_slots_although_another_has_taken_all():
    counted = Slots(4, LANES, is_exact=False)
    assert [bool(counted.take("small")) for _ in range(2)] == [True, False]
    assert [bool(counted.take("full")) for _ in range(5)] == [True] * 4 + [False]
    assert [bool(counted.take("other")) for _ in range(3)] == [True, True, False]


def test_exact_limit_counts_the_slots_of_all_lanes():
    counted = Slots(2, LANES)
    assert [bool(counted.take(lane)) for lane in ("small", "small", "full", "other")] == [True, False, True, False]


def test_returning_job_gets_a_free_slot_before_a_new_job():
    counted = Slots(1, {})
    first = take(counted)
    counted.suspend(first)
    second = take(counted)
    thread = threading.Thread(target=counted.resume, args=(first, lambda: False))
    thread.start()
    eventually(lambda: counted.returning)
    counted.release(second)
    assert counted.take() is None
    thread.join(TIMEOUT_S)
    assert first.is_active


def test_group_whose_jobs_are_all_held_up_gets_no_more_slots(monkeypatch):
    monkeypatch.setattr(slots, "SUSPENDED_MAX", 2)
    counted = Slots(1, {})
    for _ in range(2):
        counted.suspend(held_up := take(counted, "stuck"))
    assert counted.take(group="stuck") is None
    counted.release(take(counted, "other"))
    counted.release(held_up)
    assert counted.take(group="stuck")


def test_only_a_few_jobs_of_a_lane_start_at_a_time():
    counted = Slots(100, {})
    starting = [counted.take("pipeline") for _ in range(slots.STARTING_MAX)]
    assert counted.take("pipeline") is None
    assert counted.take("other")
    assert starting[0]
    counted.settle(starting[0])
    assert counted.take("pipeline")
