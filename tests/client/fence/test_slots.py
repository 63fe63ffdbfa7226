"""Tests fencing by slot in files and in the HTTP middleware. `test_marks.py` covers the stores of marks."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from wsgiref.util import setup_testing_defaults

import pytest

from lockd_client.fence import BadFence, Fence, FenceBusy, StaleToken, asgi, file, wsgi
from lockd_client.fence.file import FileFence
from lockd_client.fence.marks import MemoryMarks
from lockd_client.fence.web import HEADER, header, parse
from tests.client.fence.resources import put_to_asgi
from tests.support.eventually import TIMEOUT_S, eventually


def test_fencing_token_check_on_a_file_waits_only_for_a_writer_in_the_same_semaphore_slot(tmp_path):
    fence = FileFence(tmp_path / "data")
    with fence.write(7, slot=0), fence.write(5, slot=1, wait=0), pytest.raises(FenceBusy):
        fence.check(8, slot=0, wait=0)
    assert sorted(path.name for path in tmp_path.glob("*-0*")) == ["data.fence-slot-0", "data.fence-slot-0-lock"]


def test_fenced_writes_to_one_file_exclude_each_other_if_only_one_uses_a_semaphore_slot(tmp_path):
    fence = FileFence(tmp_path / "data")
    for first, second in ((0, None), (None, 0)):
        with fence.write(5, slot=first), pytest.raises(FenceBusy):
            fence.check(6, slot=second, wait=0)


@pytest.mark.parametrize("listed_max", [0, file.LISTED_MAX], ids=["large directory", "small directory"])
def test_file_fence_rejects_an_exclusive_token_below_a_slot_mark_of_an_earlier_release(
    tmp_path, monkeypatch, listed_max
):
    monkeypatch.setattr(file, "LISTED_MAX", listed_max)
    (tmp_path / "a+b.fence-slot-4095").write_bytes(b"lockd-fence 1 9 8d076785\n")
    with pytest.raises(StaleToken, match="the highest seen is 9"):
        FileFence(tmp_path / "a+b").check(8)
    FileFence(tmp_path / "a+b").check(9)
    FileFence(tmp_path / "a").check(1)


def test_file_fence_reads_a_slot_mark_that_the_listing_of_its_directory_misses(tmp_path, monkeypatch):
    """A listing can miss a file that is replaced at the same time."""
    fence = FileFence(tmp_path / "data")
    fence.check(7, slot=0)
    entries = [each for each in tmp_path.iterdir() if each.name != "data.fence-slot-0"]
    with monkeypatch.context() as patch, pytest.raises(StaleToken):
        patch.setattr("os.scandir", lambda _: nullcontext(entries))
        fence.check(5, shared=True)


@pytest.mark.parametrize(("slot", "wait"), [(None, None), (0, None), (None, TIMEOUT_S)])
def test_file_fence_warns_while_it_waits_for_another_holder(tmp_path, monkeypatch, caplog, slot, wait):
    monkeypatch.setattr("lockd_client.fence._waiting.WARN_AFTER_S", 0.01)
    fence = FileFence(tmp_path / "data")
    with ThreadPoolExecutor(1) as pool:
        with fence.write(5):
            successor = pool.submit(fence.check, 6, slot=slot, wait=wait)
            eventually(lambda: f"for another reader or writer of {fence.path}" in caplog.text)
            assert not successor.done()
        successor.result(TIMEOUT_S)


def test_fencing_token_header_has_an_entry_for_each_semaphore_slot():
    fences = (Fence("gpu", 7, slot=0), Fence("gpu", 7, slot=3), Fence("db", 7))
    assert header(*fences) == {HEADER: "gpu 7 slot=0, gpu 7 slot=3, db 7"}
    assert parse(header(*fences)[HEADER]) == fences


@pytest.mark.parametrize("value", ["a 1 slot=", "a 1 slot=01", "a 1 slot=4096", "a 1 slot=0, a 2 slot=0"])
def test_malformed_semaphore_slot_in_the_fencing_token_header_is_rejected(value):
    with pytest.raises(BadFence):
        parse(value)


def asgi_service(**options):
    async def handler(scope, receive, send):
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": b"{}"})

    app = asgi.FenceMiddleware(handler, MemoryMarks(), name="gpu", **options)
    return lambda value: asyncio.run(put_to_asgi(app, {HEADER: value}))


def wsgi_service(**options):
    def handler(environ, start_response):
        start_response("200 OK", [])
        return [b"{}"]

    app = wsgi.FenceMiddleware(handler, MemoryMarks(), name="gpu", **options)

    def put(value):
        statuses, environ = [], {"REQUEST_METHOD": "PUT", "HTTP_LOCKD_FENCE": value}
        setup_testing_defaults(environ)

        def start_response(status, *_):
            statuses.append(int(status[:3]))

        body = b"".join(app(environ, start_response))
        return statuses[0], json.loads(body)

    return put


@pytest.mark.parametrize("service", [asgi_service, wsgi_service])
def test_middleware_allows_writes_with_a_semaphore_fencing_token_only_if_slots_are_enabled(service):
    assert service()("gpu 9 slot=0")[0] == 428
    put = service(slots=True)
    assert [put(value)[0] for value in ("gpu 9 slot=0", "gpu 5 slot=1")] == [200, 200]
    status, problem = put("gpu 8 slot=1, gpu 8 slot=0")
    assert (status, problem["slot"], problem["highest"]) == (409, 0, 9)
    assert put("gpu 8")[0] == 409
    assert [put(value)[0] for value in ("gpu 12", "gpu 9 slot=0")] == [200, 409]
