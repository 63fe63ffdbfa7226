"""What each of the two services offers."""

from collections.abc import Callable, Mapping
from functools import partial

from lockd.access.caller import Caller
from lockd.machine.commands import Role
from lockd.workflows import event, handover
from lockd.workflows.serving import rest_events, rest_handovers
from lockd.workflows.serving.callers import Callers
from lockd.workflows.serving.events import EventCalls
from lockd.workflows.serving.handovers import Handovers, reportable
from lockd.workflows.serving.health import Condition
from lockd.workflows.serving.job_api import Desk, Reject
from lockd.workflows.serving.pages import EVENTS, HANDOVERS
from lockd.workflows.serving.server import Offer

Make = Callable[[Desk, Callers, Condition, Reject], Offer]


def handovers(settings: handover.Settings) -> Make:
    def make(desk: Desk, callers: Callers, condition: Condition, reject: Reject) -> Offer:
        async def report_bad_request(caller: Caller, given: Mapping[str, str], reason: str) -> None:
            callers.check(caller, Role.LOCK)
            await desk.look(lambda: reject(reportable(given), reason))

        rest = rest_handovers.Rest(settings.release, report_bad_request)
        return Offer(
            api=rest_handovers.API,
            implementation=Handovers(desk, settings, callers, condition, reject),
            older=rest.routes,
            overrides=rest.overrides,
            console=HANDOVERS,
        )

    return make


def events(of: event.Events) -> Make:
    def make(desk: Desk, callers: Callers, condition: Condition, reject: Reject) -> Offer:
        calls = EventCalls(desk, of, callers, condition, reject)
        return Offer(
            api=rest_events.API,
            implementation=calls,
            older=partial(rest_events.routes, calls),
            overrides=partial(rest_events.overrides, calls),
            console=EVENTS,
        )

    return make
