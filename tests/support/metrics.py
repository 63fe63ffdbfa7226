"""Reads the Prometheus metrics of a node over HTTP."""

from collections.abc import Mapping
from typing import Any

import httpx
from prometheus_client.parser import text_string_to_metric_families

from tests.support.eventually import async_eventually

Labels = frozenset[tuple[str, str]]


class Metrics:
    """The parsed samples of one response from /metrics."""

    def __init__(self, text: str) -> None:
        self.samples: dict[str, dict[Labels, float]] = {}
        for family in text_string_to_metric_families(text):
            for sample in family.samples:
                self.samples.setdefault(sample.name, {})[frozenset(sample.labels.items())] = sample.value

    def value(self, name: str, /, **labels: str) -> float:
        return self.samples[name][frozenset(labels.items())]

    def by(self, name: str, *labels: str) -> dict[Any, float]:
        """Returns the non-zero values of a metric, keyed by the values of the given labels."""
        found = {}
        for each, value in self.samples.get(name, {}).items():
            if value:
                values = tuple(dict(each)[label] for label in labels)
                found[values if len(labels) > 1 else values[0]] = value
        return found


async def metrics(http: httpx.AsyncClient, headers: Mapping[str, str] | None = None) -> Metrics:
    answer = await http.get("/metrics", headers=headers)
    assert answer.status_code == 200, answer.text
    return Metrics(answer.text)


async def until(http: httpx.AsyncClient, name: str, value: float, /, **labels: str) -> Metrics:
    """Polls /metrics until the named sample has this value, and returns that response."""
    found = Metrics("")

    async def has_value() -> Any:
        nonlocal found
        found = await metrics(http)
        return found.samples.get(name, {}).get(frozenset(labels.items()), 0) == value

    await async_eventually(has_value)
    return found
