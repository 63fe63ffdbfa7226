"""Implements `lockd explain`, which shows why a lock is not free and what would free it."""

from typing import TYPE_CHECKING

import click

from lockd.cli.connect import Cluster, connected
from lockd.cli.options import (
    cluster_options,
    output_option,
)
from lockd.cli.output.failures import Evidence, print_evidence, read_evidence
from lockd.cli.output.hints import break_line, command_line, note_wildcard, thaw_line, unlock_line
from lockd.cli.output.locks import (
    HOLDERS_SHOWN,
    describe_blockers,
    describe_hold,
    describe_owner,
    describe_usage,
    info_json,
    is_free,
    is_freeze,
)
from lockd.cli.output.runs import cancel_line
from lockd.cli.output.tables import mode_of
from lockd.cli.output.terminal import print_json, print_stderr, print_wrapped
from lockd.cli.output.text import duration
from lockd.cli.params import NAME
from lockd.escape import escaped
from lockd.machine.constants import NODE_LEASE_MS
from lockd.run.descriptions import describe_attempt, describe_pause

if TYPE_CHECKING:
    from lockd_client import Explanation, Holder, LockInfo, Waiter, WaitingHolder

WAITERS_SHOWN = 5


@click.command("explain", short_help="Show why a lock is not free, or why its job failed.")
@click.argument("name", type=NAME)
@output_option
@cluster_options
def explain_command(name: str, output: str, cluster: Cluster) -> None:
    """Show why the lock NAME is not free, and what would free it.

    The output lists the holders with their leases and reasons, and the waiters. If a holder is itself waiting for
    another lock, that lock is explained too. The output also has the usage of a semaphore, the tree locks that cover
    NAME, the holders that such a tree lock is waiting for, who has asked for the lock, and its latest run records.

    For a scheduled job, it shows the latest failure. If the job runs under `lockd cron` with --keep-output, the end of
    that failure's output follows. Only a caller who may take the lock can read it.

    \b
    Example:
      lockd explain db/main
    """
    with connected(cluster) as client:
        from lockd_client import _operator

        found = client.explain(name)
        job = _operator.job(client, name)
        evidence = read_evidence(client, job) if job else Evidence()
    if is_free(found.lock):
        note_wildcard(name, "list")
    if output == "json":
        chain = [{"holder": each.holder, "waits": each.waits, "lock": info_json(each.lock)} for each in found.chain]
        content = {"lock": info_json(found.lock), "chain": chain, "is_whole": found.is_whole, "slots": found.slots}
        content |= {"beneath": found.beneath, "passing": found.passing, "runs": found.runs}
        print_json(content | {"last_failure": evidence.run, "output": evidence.output})
        return
    if is_free(found.lock):
        usage = describe_usage(found.lock)
        print_stderr(f"{escaped(name)} is free: it has no holder and no waiters{f' ({usage})' if usage else ''}")
    else:
        print_wrapped(*_lines(found))
    if job and job.paused and job.pause:
        print_wrapped(
            "", f"Its job is {describe_pause(job.pause)}", f"To resume it: {command_line('runs resume', name)}"
        )
    if job and job.last_attempt.state == "not_yet_run":
        print_wrapped("", f"Its job has not run yet{', and is overdue' if job.overdue else ''}.")
    if found.runs:
        print_wrapped("", "Its latest runs:", *(f"  {escaped(run.key)}: {describe_attempt(run)}" for run in found.runs))
    print_evidence(evidence)


def _lines(found: Explanation) -> list[str]:
    lines = _describe_lock(found.lock)
    for passing in found.passing:
        passed = ", ".join(describe_owner(waiter.owner) for waiter in passing.passed[:WAITERS_SHOWN])
        more = f" and {len(passing.passed) - WAITERS_SHOWN} more" if len(passing.passed) > WAITERS_SHOWN else ""
        lines.append(f"{describe_owner(passing.waiter.owner)} goes ahead of {passed}{more}, to avoid a deadlock")
    if found.beneath:
        lines += ["", *_describe_beneath(found)]
    for each in found.chain:
        lines += ["", _describe_waiting_holder(each), *_describe_lock(each.lock)]
    if not found.is_whole:
        lines += ["", "Not all waiters could be checked, so the chain may be longer."]
    return [*lines, "", "What would free it:", *(f"  {line}" for line in _remedies(found))]


def _describe_lock(lock: LockInfo) -> list[str]:
    lines = describe_blockers(lock, with_leases=True)
    for waiter in lock.waiters[:WAITERS_SHOWN]:
        why = f", reason: {escaped(waiter.reason)}" if waiter.reason else ""
        mode = f"{mode_of(waiter)} {escaped(waiter.tree)}".rstrip()
        key = f", key {escaped(waiter.key)}" if waiter.key else ""
        position = f"  position {waiter.position + 1}: {describe_owner(waiter.owner)}, {mode}{key}"
        lines.append(f"{position}, waiting for {duration(waiter.waited)}{why}")
    more = lock.waiters_count - len(lock.waiters[:WAITERS_SHOWN])
    if more > 0:
        lines.append(f"  and {more} more: {command_line('info', lock.name)}")
    for waiter in _offers(lock):
        offer = f"{escaped(lock.name)} has been offered to {_describe_waiter(waiter)}"
        lines.append(f"{offer}, but node {waiter.offered_to_node}, which has its call, has not claimed it yet")
    return lines


def _offers(lock: LockInfo) -> list[Waiter]:
    """Returns the first few waiters whose turn has come, and whose nodes have yet to claim the lock."""
    return [waiter for waiter in lock.waiters if waiter.offered_to_node][:WAITERS_SHOWN]


def _describe_waiter(waiter: Waiter) -> str:
    return escaped(waiter.owner) or f"the waiter at position {waiter.position + 1}"


def _describe_beneath(found: Explanation) -> list[str]:
    """Returns lines about the holders of other names that keep a tree lock over this one waiting."""
    trees = list(dict.fromkeys(waiter.tree for waiter in found.lock.waiters if waiter.tree))
    lines = [f"The tree lock on {escaped(', '.join(trees))} is waiting for these holders beneath it:"]
    lines += [line for holder in found.beneath[:HOLDERS_SHOWN] for line in describe_hold(holder)]
    if len(found.beneath) > HOLDERS_SHOWN:
        lines.append(f"There are more: {command_line('list', min(trees, key=len))}")
    return lines


def _describe_waiting_holder(each: WaitingHolder) -> str:
    """Returns the line that introduces a holder who is itself waiting for another lock."""
    waits = each.waits
    who, what = describe_owner(each.holder.owner), escaped(waits.name)
    held = escaped(each.holder.tree or each.holder.name)
    return f"{who}, who holds {held}, has been waiting {duration(waits.waited)} for {what}:"


def _remedies(found: Explanation) -> list[str]:
    """Returns one line for each event or command that would free a lock in the chain."""
    lines: list[str] = []
    for holders in (found.lock.holders, found.beneath, *(each.lock.holders for each in found.chain)):
        for holder in holders[:HOLDERS_SHOWN]:
            pending_waits = [each for each in found.chain if _is_same(each.holder, holder)]
            lines += _remedy(holder, pending_waits)
    for lock in (found.lock, *(each.lock for each in found.chain)):
        for waiter in _offers(lock):
            silence = f"node {waiter.offered_to_node} stays silent for {duration(NODE_LEASE_MS / 1000)}"
            lines.append(f"{escaped(lock.name)}: the offer ends when its wait times out, or if {silence}")
    if found.lock.size and any(waiter.take for waiter in found.lock.waiters) and found.slots == found.lock.size:
        larger = f"{command_line('slots set', found.lock.name)} SIZE"
        lines.append(f"{escaped(found.lock.name)}: an admin raises its size: {larger}")
    if not lines:
        delayed = found.lock.delayed_until_ms > 0
        lines.append("the end of its lock delay" if delayed else "nothing is blocking it: the first waiter is next")
    return list(dict.fromkeys(lines))


def _is_same(one: Holder, other: Holder) -> bool:
    """Returns whether two holds belong to the same thread or task of the same session."""
    return (one.session_id, one.agent) == (other.session_id, other.agent)


def _remedy(holder: Holder, pending_waits: list[WaitingHolder]) -> list[str]:
    held = holder.tree or holder.name
    name, who = escaped(held), describe_owner(holder.owner)
    if is_freeze(holder):
        return [
            f"{name}: {who} thaws it: {thaw_line(held)}",
            f"{name}: an admin thaws it: {thaw_line(held, '--force')}",
        ]
    if pending_waits:
        what = ", ".join(escaped(each.waits.name) for each in pending_waits)
        return [f"{name}: {who} continues once it gets {what}"]
    lines = [f"{name}: {who} releases it"]
    if not holder.session_id:
        lines[0] += f": {unlock_line(held, holder.token)}"
    if holder.ttl:
        lines.append(f"{name}: its lease expires in {duration(holder.lease_remaining)} unless {who} renews it")
    if holder.key:
        lines.append(f"{name}: an admin cancels its run: {cancel_line(holder)}")
    again = ", and another host starts the run again" if holder.key else ""
    lines.append(f"{name}: an admin breaks it{again}: {break_line(held, holder.token)}")
    return lines
