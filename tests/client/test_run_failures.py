"""Tests `record_failure()`, and `run_once()` with `retry=False`."""

import pytest

from lockd_client import AttemptsExhausted, InvalidArgument


def test_final_failure_is_reported_to_later_callers(lockd_client):
    lock = lockd_client.run_lock("a", "k")
    lock.acquire()
    token = lock.token
    assert lockd_client.record_failure(token, "exit_code", 3, final=True)
    lock.release()
    assert not lockd_client.record_failure(token, "error")
    with pytest.raises(AttemptsExhausted) as refusal:
        lock.acquire()
    record = refusal.value.record
    assert (record.failure, record.failure_code, record.is_final) == ("exit_code", 3, True)


def test_unknown_cause_is_refused(lockd_client):
    with pytest.raises(InvalidArgument, match="cause must be one of exit_code, signal"):
        lockd_client.record_failure(1, "bad luck")


@pytest.mark.parametrize(("error", "result"), [(ValueError, None), (KeyboardInterrupt, "done")])
def test_function_without_retries_is_repeated_only_if_it_was_interrupted(lockd_client, error, result):
    errors = [error]

    @lockd_client.run_once("a", key="k", retry=False)
    def work():
        if errors:
            raise errors.pop()
        return "done"

    with pytest.raises(error):
        work()
    assert work() == result


async def test_exception_of_a_coroutine_without_retries_is_final(lockd_server):
    async with lockd_server.async_client() as client:

        @client.run_once("a", key="k", retry=False)
        async def work():
            raise ValueError

        with pytest.raises(ValueError):  # noqa: PT011  # The function raises it.
            await work()
        await work()
        assert (await client.run_record("a", "k")).failure == "error"
