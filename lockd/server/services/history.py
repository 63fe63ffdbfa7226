"""Implements LockService.History, which reads past holds and waits from this node's own store."""

from collections.abc import Callable

from lockd.access import validation
from lockd.access.admission import Admission
from lockd.history.query import HistoryQuery, HistoryRow, read
from lockd.history.recorder import History
from lockd.history.records import Cursor
from lockd.server.services import paging, translate
from lockd.server.services.stall import staleness_of
from lockd.serving.caller import Caller
from lockd.serving.errors import Reason, Refused
from lockd.serving.limits.slots import FairSlots
from lockd_client.proto import lockd_pb2 as pb

READERS_MAX = 16
"""A node serves at most this many History calls at once, because they share its worker thread."""


AFTER_BYTES_MAX = 1024


class HistoryService:
    def __init__(self, admission: Admission, history: History) -> None:
        self._admission, self._history = admission, history
        self._slots = FairSlots("history_readers", READERS_MAX)

    async def History(self, message: pb.HistoryRequest, caller: Caller) -> pb.HistoryResponse:  # noqa: N802 - gRPC's name
        """Returns one page of the history of a lock or a prefix. Raises Refused if the request is invalid or not
        allowed.
        """
        admission, query = self._admission, _query(message)
        if query.name:
            validation.check_name(query.name, admission.limits)
        else:
            validation.check_text("prefix", query.prefix, admission.limits.name_bytes, "name_bytes")
        validation.check_text("after", message.after, AFTER_BYTES_MAX)
        admission.policy.check_read(caller.credential, query.name or query.prefix)
        with self._slots.slot(caller.key):
            page = await read(self._history, query)
        may_see = admission.policy.name_filter(caller.credential)
        return pb.HistoryResponse(
            entries=[_entry(row, may_see) for row in page.rows],
            next=f"{page.next.number:x}/{page.next.name}" if page.next else "",
            clock_ms=admission.clock_ms,
            complete_since_ms=page.complete_since_ms,
            complete_since_unix_ms=page.complete_since_wall_ms,
            staleness=staleness_of(admission.replica),
        )


def _query(message: pb.HistoryRequest) -> HistoryQuery:
    """Converts a History request into a query. Raises Refused if its fields conflict or are out of range."""
    if message.name and message.prefix:
        raise Refused(Reason.INVALID_ARGUMENT, "name cannot be combined with prefix; give one of them")
    return HistoryQuery(
        name=message.name,
        prefix=message.prefix,
        after=_cursor(message),
        limit=paging.page_size(message.limit),
        from_wall_ms=message.from_unix_ms,
        until_wall_ms=message.until_unix_ms,
        is_condensed=message.condensed,
    )


def _cursor(message: pb.HistoryRequest) -> Cursor | None:
    """Parses the request's page cursor. Raises Refused if it cannot have come from a query for the same locks."""
    if not message.after:
        return None
    number, _, name = message.after.partition("/")
    is_ours = name == message.name if message.name else name.startswith(message.prefix)
    try:
        cursor = Cursor(name, int(number, 16))
        if is_ours and 0 <= cursor.number < 2**64:
            return cursor
    except ValueError:
        pass
    raise Refused(Reason.INVALID_ARGUMENT, "after must be the `next` value of the previous page")


def _entry(row: HistoryRow, may_see: Callable[[str], bool]) -> pb.HistoryEntry:
    """Converts a history row into its message, leaving out the hold's other locks that the caller may not see."""
    wants = {want.name: translate.want(want, row.slots) for want in row.wants}
    own = wants.pop(row.cursor.name)
    return pb.HistoryEntry(
        name=row.cursor.name,
        mode=own["mode"],
        tree=own.get("tree"),
        held_slots=own.get("held_slots"),
        others=[want for name, want in wants.items() if may_see(name)],
        replaces=row.replaces,
        replaced_by=row.replaced_by,
        asked=translate.asked(row.asked),
        token=row.token,
        owner=row.owner,
        identity=row.identity,
        session_id=row.session,
        reason=row.reason,
        began_ms=row.began_ms,
        began_unix_ms=row.began_wall_ms,
        waited_ms=row.waited_ms,
        refused=row.refused,
        outage_ms=row.outage_ms,
        key=row.run_key,
        run_attempt=row.run_attempt,
        succeeded=row.succeeded,
        pause_ms=row.pause_ms,
        failure=pb.Failure.Name(row.failure),
        failure_code=row.failure_code,
        taken_over_ms=row.taken_over_ms,
        ended_ms=row.ended_ms,
        ended_unix_ms=row.ended_wall_ms,
        end=translate.EVENT_KINDS[row.end] if row.end else pb.EVENT_UNSPECIFIED,
        why=row.why,
        by=row.by,
        by_identity=row.by_identity,
        by_credential=row.by_credential,
        revision=row.cursor.revision if row.end else 0,
    )
