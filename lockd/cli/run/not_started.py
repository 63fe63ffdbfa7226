"""Records that a scheduled job could not start, so that it is shown as failed."""

from lockd.cli.attempt import Attempt
from lockd.cli.connect import Cluster, connected
from lockd.cli.output.terminal import print_stderr
from lockd.cli.wants import Want
from lockd.escape import escaped
from lockd.run.options import RunOptions


def record_not_started(wants: tuple[Want, ...], options: RunOptions, cluster: Cluster, exit_code: int) -> None:
    """Records a failure that uses up no attempt, so a host that is set up properly can still run the job.

    Nothing is recorded if the run has no schedule or is done, or if another host is running it.
    """
    if not (options.every or options.cron):
        return
    with connected(cluster) as client:
        from lockd_client import LockdError
        from lockd_client._schedules.run_spec import RunSpec

        assert options.record_arguments is not None
        spec = RunSpec(**options.record_arguments, outage_limit=cluster.timeout)
        attempt = Attempt(wants, None, options.lease, 0.0, spec)
        try:
            lock = attempt.new_lock(client, owner=options.owner, reason="its command cannot be started")
            attempt.acquire(client, lock)
            if attempt.token:
                try:
                    client.record_failure(attempt.token, "not_started", exit_code)
                finally:
                    lock.release()
        except LockdError as error:
            print_stderr(f"lockd: warning: the failure was not recorded: {escaped(error.last_error or str(error))}")
