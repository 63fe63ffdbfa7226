"""Groups the waiters that ask for the same thing, so that a deadlock search need not visit each job of an array."""

from bisect import bisect_left, insort
from collections.abc import Collection

from lockd.machine.commands import Agent, Want
from lockd.machine.tables import Waiter

Cohort = list[int]
"""A cohort lists the arrival numbers of equal requests, in order. Whatever blocks one also blocks the later ones."""


class Cohorts:
    """Finds the cohorts that have a given want, or that belong to an agent with several waiters.

    Such an agent has cohorts of its own, because whoever waits for one of its requests also waits for the others.
    """

    def __init__(self) -> None:
        self._by_shape: dict[object, Cohort] = {}
        self._by_label: dict[Want | Agent, dict[int, Cohort]] = {}
        """The inner dicts are sets of cohorts, keyed by object identity."""

    def of(self, label: Want | Agent) -> Collection[Cohort]:
        """Returns the cohorts of a want or an agent. Their order differs between replicas."""
        return self._by_label.get(label, {}).values()

    def add(self, waiter: Waiter, agent: Agent | None) -> None:
        """Adds a waiter. `agent` is its agent if that has other waiters too."""
        cohort = self._by_shape.setdefault(_shape(waiter, agent), [])
        if not cohort:
            for label in _labels(waiter, agent):
                self._by_label.setdefault(label, {})[id(cohort)] = cohort
        insort(cohort, waiter.arrival)

    def remove(self, waiter: Waiter, agent: Agent | None) -> None:
        """Removes a waiter, given the arguments with which it was added."""
        shape = _shape(waiter, agent)
        cohort = self._by_shape[shape]
        del cohort[bisect_left(cohort, waiter.arrival)]
        if not cohort:
            del self._by_shape[shape]
            for label in _labels(waiter, agent):
                cohorts = self._by_label[label]
                del cohorts[id(cohort)]
                if not cohorts:
                    del self._by_label[label]


def _shape(waiter: Waiter, agent: Agent | None) -> object:
    return waiter.wants, waiter.slots, waiter.passes, agent or bool(waiter.agent)


def _labels(waiter: Waiter, agent: Agent | None) -> tuple[Want | Agent, ...]:
    return (*waiter.wants, agent) if agent else waiter.wants
