"""Defines the methods of the client for asyncio that decorate functions, run work once and manage run records."""

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Mapping
from datetime import timedelta, tzinfo
from functools import wraps
from typing import Any, Unpack

from lockd_client import aio_locks
from lockd_client._api.current_run import running_under
from lockd_client._api.options import (
    LockOptions,
    RunOnceOptions,
    check_decorated,
    check_once_arguments,
    checked_result,
    name_of,
    refusing_bare_use,
    run_once_ttl,
)
from lockd_client._api.running_calls import RunningCalls
from lockd_client._arguments import DEFAULT_TIMEOUT
from lockd_client._async.transport import AioTransport
from lockd_client._holds.lock_spec import LockSpec
from lockd_client._holds.minimum_hold import allowing_retries
from lockd_client._rpc import runs
from lockd_client._runtime.decorated import working_under
from lockd_client._schedules.run_spec import RunSpec
from lockd_client._usage_checks import explaining_keywords
from lockd_client.errors import AlreadyDone, AttemptsExhausted, LockdError, LockTimeout
from lockd_client.runs import CancelAnswer, FailureCause, KeptOutput, PeriodicJob, RunRecord


def _is_held_back(error: LockdError) -> bool:
    """Returns whether an admin has cancelled or paused the work. No other call has then reported a failure."""
    return isinstance(error, AttemptsExhausted) and bool(error.record.cancelled or error.record.paused)


class _Runs:
    """A base class of the client that adds decorators and run records. The client provides the attributes."""

    _transport: AioTransport
    _timeout: float
    _running_calls: RunningCalls
    _close_transport: Callable[[], Awaitable[None]]
    lock: Callable[..., aio_locks.AsyncLock]
    _lock: Callable[..., aio_locks.AsyncLock]

    def synchronized[**P, T](
        self, name: str | Callable[..., str], ttl: float | timedelta = 30, **options: Unpack[LockOptions]
    ) -> Callable[[Callable[P, Awaitable[T]]], Callable[P, Coroutine[None, None, T]]]:
        """Return a decorator that holds a lock during each call of a function.

        The decorated function raises `LockTimeout`, without running, if the lock is not acquired within `wait`. It
        raises `LockLost` if the lock was lost before the function returned. Inside the function, `current_lock()`
        returns the lock object.

        Args:
            name: The name of the lock, or a function that computes it from the arguments of the call.
            ttl: How many seconds the lock lasts without renewal.
            **options: Any keyword argument of `lock()` except `session`.

        Raises:
            InvalidArgument: An argument is invalid, or the function would run after the lock is released, as a
                generator does.
        """
        if not callable(name):
            self.lock(name, ttl, **options)  # Report bad arguments now.

        def decorate(function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[None, None, T]]:
            check_decorated(function, is_async=True)

            @wraps(function)
            async def locked(*arguments: P.args, **keywords: P.kwargs) -> T:
                lock = self.lock(name_of(name, arguments, keywords), ttl, **options)
                call = object()  # A subclass may return the same lock object for several calls, or wrap it.
                try:
                    self._running_calls.begin(call)
                    async with lock as held:
                        with working_under(held):
                            return checked_result(function, await function(*arguments, **keywords), is_async=True)
                finally:
                    if self._running_calls.end(call):
                        await self._close_transport()

            return locked

        return refusing_bare_use(name, decorate)

    def run_once[**P, T](
        self,
        name: str | Callable[..., str],
        *,
        key: str | Callable[..., str] | None = None,
        every: float | timedelta | None = None,
        cron: str | None = None,
        timezone: str | tzinfo | None = None,
        overdue_after: float | timedelta | None = None,
        keep: float | timedelta | None = None,
        attempts: int | None = None,
        retry: bool = True,
        wait: float | timedelta | None = None,
        at_least: float | timedelta | None = None,
        ttl: float | timedelta | None = None,
        **options: Unpack[RunOnceOptions],
    ) -> Callable[[Callable[P, Awaitable[T]]], Callable[P, Coroutine[None, None, T | None]]]:
        """Return a decorator for a function that many callers start, and that should succeed only once.

        With `key`, `every` or `cron`, each call runs in a `run_lock()` block. It waits while another call is running,
        and returns None without running once one has succeeded. If the function raises, or calls `sys.exit()` with any
        code, the next caller runs it. Inside the function, `current_run().attempt` is the number of the attempt. A call
        can raise `LockTimeout` or `AttemptsExhausted` without running, and `SuccessNotRecorded` after it has run.

        With `at_least`, there is no run record. A call returns None if another one is running or started less than
        that long ago, even if it failed. In a Celery task, a failure releases the lock, so that a retry can run.

        Args:
            name: The name of the lock, or a function that computes it from the arguments of the call.
            key: The key that identifies the work, or a function that computes it from the arguments of the call.
            every: Succeed once in each period of this length, which must divide a day or be a week.
            cron: Succeed once for each time that this cron expression matches, such as `0 4 * * 1-5` or `@monthly`.
            timezone: The time zone of `cron`, and of periods that are longer than an hour. The default is the system's.
            overdue_after: How many seconds after a run is due it counts as overdue, as for `run_lock()`.
            keep: How many seconds the record lasts after the last attempt, as for `run_lock()`.
            attempts: Do not run if this many attempts have failed. By default, there is no limit.
            retry: If False, an exception from the function is final, and later calls return None without running. They
                still run it if the process died, was interrupted or lost the lock. A cancelled or paused run raises
                `AttemptsExhausted` either way.
            wait: How many seconds a call waits for the lock. None waits indefinitely, or until the period ends.
            at_least: For how many seconds from its start a call keeps others from running. Choose a time that is longer
                than the differences between the hosts' schedules, and shorter than the interval between runs.
            ttl: How many seconds the lock lasts without renewal. The default is that of `run_lock()`. With
                `at_least`, it is that time, but from 10 to 30.
            **options: `owner`, `reason`, `metadata`, `lock_delay` or `progress_within`, as for `lock()`.

        Raises:
            InvalidArgument: An argument is invalid, or the function would run after the lock is released.
        """
        for_records: dict[str, Any] = {
            "every": every,
            "cron": cron,
            "timezone": timezone,
            "overdue_after": overdue_after,
            "keep": keep,
            "attempts": attempts,
            "wait": wait,
        }
        check_once_arguments(at_least, options, key=key, retry=None if retry else False, **for_records)
        skipping: tuple[type[LockdError], ...] = (AlreadyDone,) if at_least is None else (LockTimeout,)
        if not retry:
            skipping += (AttemptsExhausted,)

        def new_lock(name: str, key: str | None) -> aio_locks.AsyncLock:
            if at_least is not None:
                lease = run_once_ttl(at_least) if ttl is None else ttl
                return self.lock(name, ttl=lease, wait=0, at_least=at_least, **options)
            return self.run_lock(name, key, ttl=ttl, **for_records, **options)

        new_lock("name" if callable(name) else name, "key" if callable(key) else key)  # Report bad arguments now.

        def decorate(function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[None, None, T | None]]:
            check_decorated(function, is_async=True, decorator="run_once")

            @wraps(function)
            async def once(*arguments: P.args, **keywords: P.kwargs) -> T | None:
                own_key = None if key is None else name_of(key, arguments, keywords)
                lock = new_lock(name_of(name, arguments, keywords), own_key)
                has_started = False
                try:
                    self._running_calls.begin(lock)
                    async with lock:
                        has_started = True
                        with running_under(lock), allowing_retries(lock._holding):
                            try:
                                result = await function(*arguments, **keywords)
                            except Exception:
                                if not retry:
                                    await self._record_final_error(lock)
                                raise
                            return checked_result(function, result, is_async=True, is_recorded=at_least is None)
                except skipping as reason:
                    if has_started or _is_held_back(reason):
                        raise
                    logging.getLogger("lockd_client").info("Skipping a call: %s", reason)
                    return None
                finally:
                    if self._running_calls.end(lock):
                        await self._close_transport()

            return once

        return decorate

    async def _record_final_error(self, lock: aio_locks.AsyncLock) -> None:
        """Keeps others from repeating a run that has raised an exception, unless its lock was lost first."""
        try:
            if lock.owned:
                await self._transport.run(lock._holding.record_final_error())
        except LockdError as error:
            logging.getLogger("lockd_client").warning("The failed run %r may be repeated: %s", lock.key, error)

    @explaining_keywords
    def run_lock(
        self,
        name: str,
        key: str | None = None,
        *,
        every: float | timedelta | None = None,
        cron: str | None = None,
        timezone: str | tzinfo | None = None,
        overdue_after: float | timedelta | None = None,
        keep: float | timedelta | None = None,
        attempts: int | None = None,
        ttl: float | timedelta | None = None,
        wait: float | timedelta | None = None,
        owner: str | None = None,
        reason: str = "",
        metadata: Mapping[str, str] | None = None,
        lock_delay: float | timedelta = 0,
        progress_within: float | timedelta | None = None,
        independent: bool = False,
    ) -> aio_locks.AsyncLock:
        """Create an exclusive lock object for work that should succeed only once. `run_once()` is built on this.

        Acquiring it raises `AlreadyDone` if the work has succeeded, and `AttemptsExhausted` if it has failed too often,
        was cancelled or is paused. Success is recorded by `release(succeeded=True)`, or when the block ends without an
        exception. A process can die just before that, so the work must be safe to repeat.

        After a schedule was edited, a late start is skipped until the old schedule would be due again. The first start
        of a run that another schedule keeps out raises `InvalidArgument`, and further ones raise `AlreadyDone`.

        Args:
            name: The name of the lock. Runs of one name never overlap, whatever their keys.
            key: What identifies the work, such as a checksum. It is 1 to 256 bytes of UTF-8 without control characters.
            every: Instead of `key`, use the period in which the wait for the lock begins, by this host's clock. The
                wait ends with that period. Its length must divide a day or be a week, which starts on Monday.
            cron: Instead of `key`, use the latest time that matches this expression, by this host's clock. It has the
                five fields of Debian's cron, or is a name such as `@monthly`. A start up to five seconds early counts
                as that time, and the wait ends at the next one.
            timezone: The time zone of `cron`, and of periods that are longer than an hour, such as `Europe/London`. The
                default is the system's. Shorter periods are counted in UTC.
            overdue_after: Report the job as overdue if it has not succeeded this many seconds after a run is due. The
                default is half the time to the run after that, but at most twelve hours.
            keep: How many seconds the record lasts after the last attempt. The default is 30 days for `key`. For
                `every`, it is two periods, but at least a day. For `cron`, the record always lasts until the second
                next scheduled time, and for at least a day.
            attempts: Do not acquire the lock if this many attempts have failed. By default, there is no limit.
            ttl: How many seconds the lock lasts without renewal. The default is 30 with `key`. With a schedule, it is a
                quarter of the period, from 30 to 300, and within the cluster's limits.
            wait: How many seconds `async with` waits. None waits indefinitely. If the cluster is down, a scheduled
                run keeps trying for this long, or else for 15 minutes. A client that was given a `timeout` does so only
                once it has reached a node.
            owner: A label for the holder, which is stored in the record.
            reason: Why the lock is held.
            metadata: Strings to store with the hold.
            lock_delay: How many seconds others must wait after the hold expires or is broken.
            progress_within: Stop renewing if `progress()` is not called for this many seconds.
            independent: Do not count the hold as this task's in deadlock detection, because another one releases it.

        Raises:
            InvalidArgument: An argument is invalid.
        """
        run = RunSpec(
            key,
            every=every,
            cron=cron,
            timezone=timezone,
            overdue_after=overdue_after,
            keep=keep,
            attempts=attempts,
            has_default_ttl=ttl is None,
        )
        spec = LockSpec(
            names=((name, False),),
            ttl=run.default_ttl if ttl is None else ttl,
            owner=owner,
            reason=reason,
            metadata=metadata,
            lock_delay=lock_delay,
            run=run,
            needs_contact=run.schedule is None or self._timeout is not DEFAULT_TIMEOUT,
        )
        return self._lock(spec, wait, True, progress_within, None, independent)

    async def record_failure(self, token: int, cause: FailureCause, code: int = 0, *, final: bool = False) -> bool:
        """Record why the work under a `run_lock()` has failed, before you release the lock.

        It returns False if the hold has ended or is being broken.

        Args:
            token: The fencing token of the hold.
            cause: Why the work has failed, as in `RunRecord.failure`.
            code: The exit code or the number of the signal.
            final: Allow no further attempt. Callers then get `AttemptsExhausted`.
        """
        return await self._transport.run(runs.record_failure(token, cause, code, is_final=final))

    async def runs(self, prefix: str = "", *, name: str = "") -> AsyncIterator[RunRecord]:
        """Yield the run records, sorted by name and then newest first. They are fetched in pages as you iterate.

        Args:
            prefix: Include only locks whose names begin with this.
            name: Include only this lock, instead of a prefix.
        """
        after = ""
        while True:
            records, after = await self._transport.run(runs.page(prefix=prefix, name=name, after=after))
            for record in records:
                yield record
            if not after:
                return

    async def run_record(self, name: str, key: str) -> RunRecord | None:
        """Return one run record, or None if the work was never started or its record has expired.

        Args:
            name: The name of the lock.
            key: The key of the work.
        """
        return await self._transport.run(runs.get(name, key))

    async def forget_run(self, name: str, key: str) -> bool:
        """Remove a run record so that the work can run again, and return whether there was one.

        Only an admin or the identity that ran the work may do this, and only an admin if the run was cancelled.

        Args:
            name: The name of the lock.
            key: The key of the work.

        Raises:
            HoldBusy: The work is running now.
        """
        return await self._transport.run(runs.forget_run(name, key))

    async def forget_runs(self, prefix: str) -> int:
        """Remove the run records of all locks whose names begin with a prefix, and return how many were removed.

        Records of running work are kept. So are cancelled runs and those of other identities, unless the caller is an
        admin.

        Args:
            prefix: The start of the lock names. It cannot be empty.
        """
        return (await self._transport.run(runs.forget_prefix(prefix))).forgotten

    async def cancel_run(
        self, name: str, key: str | None = None, *, reason: str, owner: str | None = None, now: bool = False
    ) -> CancelAnswer:
        """Stop a run as `break_hold()` does, and keep everyone from starting it again. This requires the admin role.

        The call waits until the holder has stopped or its lease has ended. Interrupting it does not undo it. The run's
        callers get `AttemptsExhausted` until `forget_run()` removes its record. A success stays a success.

        Args:
            name: The name of the lock.
            key: The key of the run. The default is the run that is going, or else the newest.
            reason: Why the run is cancelled. Its callers see this.
            owner: A label for whoever cancels it. The default is `user@host:pid`.
            now: Do not wait for the holder. Its work may then overlap the next holder's.

        Raises:
            InvalidArgument: No key was given, and several runs overlap.
        """
        return await self._transport.run(runs.cancel_run(name, key, reason, owner, now=now))

    async def pause_job(
        self, name: str, duration: float | timedelta, *, reason: str, owner: str | None = None
    ) -> PeriodicJob | None:
        """Keep all hosts from starting a scheduled job, and return it, or None if there is no such job.

        A running attempt goes on. Callers get `AttemptsExhausted` meanwhile. A skipped time of `cron` is not made up,
        but a period of `every` can still run after the pause. This requires the admin role.

        Args:
            name: The name of the lock.
            duration: How many seconds from now the pause lasts. It replaces any current pause.
            reason: Why the job is paused. Its callers see this.
            owner: A label for whoever pauses it. The default is `user@host:pid`.
        """
        return await self._transport.run(runs.pause_job(name, duration, reason, owner))

    async def resume_job(self, name: str, *, owner: str | None = None) -> bool:
        """End the pause of a scheduled job early, and return whether it was paused. This requires the admin role.

        Args:
            name: The name of the lock.
            owner: A label for whoever resumes it. The default is `user@host:pid`.
        """
        return await self._transport.run(runs.resume_job(name, owner))

    async def periodic_jobs(self, prefix: str = "") -> tuple[PeriodicJob, ...]:
        """Return the jobs that use `every` or `cron`, sorted by name, each with its last attempt and last success.

        Args:
            prefix: Include only locks whose names begin with this.
        """
        return await self._transport.run(runs.periodic_jobs(prefix))

    async def kept_output(self, name: str) -> KeptOutput | None:
        """Return the end of the output of a job's latest failure, or None if `lockd cron --keep-output` has kept none.

        Args:
            name: The name of the lock.

        Raises:
            PermissionDenied: The caller may not take that lock. Output can contain secrets.
            Unsupported: The cluster is not at machine version 15 yet.
        """
        return await self._transport.run(runs.kept_output(name))

    async def forget_job(self, name: str) -> bool:
        """Stop reporting a retired scheduled job as overdue, and return whether there was one. Its records remain.

        The permissions and errors are those of `forget_run()`. A paused job must be resumed first. A running
        `lockd cron` that still has the job puts it back within a minute.

        Args:
            name: The name of the lock.
        """
        return await self._transport.run(runs.forget_job(name))
