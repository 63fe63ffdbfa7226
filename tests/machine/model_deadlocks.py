"""Adds deadlock detection to the naive model."""

from lockd.machine import commands as c
from lockd.machine import tables as t
from lockd.machine.tables import CycleLink
from tests.machine.model_calls import ModelCalls
from tests.machine.model_rules import (
    Knot,
    World,
    X,
    clash,
    is_plain,
)
from tests.machine.model_state import Limits


class ModelDeadlocks(ModelCalls):
    def __init__(self, limits: Limits) -> None:
        super().__init__(limits)
        self.edges: dict[c.Key, set[tuple[CycleLink, c.Agent | None]]] = {}
        """The wait-for edges at the time each request was refused as a deadlock, including the request's own."""

    def is_deadlock(self, world: World, key: c.Key) -> bool:
        """Returns whether a new request is in a deadlock. Among plain requests, every cycle is one."""
        request = world.waiter(key)
        if all(is_plain(waiter) and not waiter.passes for waiter in world.waiters):
            return self.closes_a_cycle(request)
        return world.waits_for_hold(request, self.knot_of_agents(world, key), request)

    def knot_of_agents(self, world: World, key: c.Key) -> Knot:
        """Returns the stuck waiters that have agents, and notes their edges for the request with this key."""
        knot = world.knot(agents_only=True)
        self.edges[key] = {
            (CycleLink(waiter.owner, waiter.session, waiter.agent, name), blocker.agent_id)
            for waiter in world.waiters
            for name, blocker in knot.get(waiter.key, ())
        }
        return knot

    def after_passing(self, request: t.Waiter, *, may_wait: bool, own: t.Hold | None = None) -> World:
        """Returns the rows as they would be if a request joined the queues and holders passed where that helps."""
        world = self.world(request, own)
        if world.is_blocked(request):
            world.pass_blocked_tree(request)
            if world.waits_for_hold(world.waiters[-1], world.knot(), request):
                world.untangle(request.key, others=may_wait)
        return world

    def closes_a_cycle(self, asking: t.Waiter) -> bool:
        """Returns whether the request's blockers wait, directly or indirectly, for a hold of the requesting agent."""
        if not any(hold.agent_id == asking.agent_id for hold in self.holds.values()):
            return False
        edges: set[tuple[CycleLink, c.Agent | None]] = set()
        followed, closes = [asking], False
        for waiter in followed:
            for _, blocker in self.in_the_way_of(waiter):
                closes |= blocker.agent_id == asking.agent_id and isinstance(blocker, t.Hold)
                followed += [
                    other for other in self.waiters if other.agent_id == blocker.agent_id and other not in followed
                ]
            for want in waiter.wants:  # a reported cycle may skip some of the waiters in a queue
                rows: list[t.Hold | t.Waiter] = [*self.holds.values(), *self.world().ahead(waiter)]
                rows = [row for row in rows if clash(want, row.wants)]
                edges |= {
                    (CycleLink(waiter.owner, waiter.session, waiter.agent, want.name), row.agent_id) for row in rows
                }
        self.edges[asking.key] = edges
        return closes

    def in_the_way_of(self, waiter: t.Waiter) -> list[tuple[str, t.Hold | t.Waiter]]:
        """Returns the blockers that have an agent, by lock.

        They are the incompatible holds, and the waiters up to the nearest exclusive one.
        """
        found: list[tuple[str, t.Hold | t.Waiter]] = []
        for want in waiter.wants:
            found += [(want.name, hold) for hold in self.holds.values() if clash(want, hold.wants)]
            for other in [other for other in reversed(self.waiters) if other.arrival < waiter.arrival]:
                if clash(want, other.wants):
                    found.append((want.name, other))
                if c.Want(want.name, X) in other.wants and other.agent:
                    break
        return [(name, blocker) for name, blocker in found if blocker.agent]
