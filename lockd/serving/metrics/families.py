"""Builds Prometheus metric families from plain counts and histograms."""

from collections.abc import Iterable, Mapping

from prometheus_client.core import CounterMetricFamily as Counter
from prometheus_client.core import HistogramMetricFamily, Metric

from lockd.logs.setup import dropped_lines
from lockd.serving.metrics.histogram import Histogram


def counter(name: str, help: str, labels: tuple[str, ...], counts: Iterable[tuple[tuple[str, ...], int]]) -> Counter:
    family = Counter(name, help, labels=labels)
    for values, count in counts:
        family.add_metric(values, count)
    return family


def dropped_log_lines() -> Metric:
    return counter(
        "lockd_log_lines_dropped",
        "Log lines that were dropped because the log was blocked, by kind: audit or other.",
        ("kind",),
        (((kind,), count) for kind, count in dropped_lines().items()),
    )


def histogram(name: str, help: str, label: str, distributions: Mapping[str, Histogram]) -> HistogramMetricFamily:
    family = HistogramMetricFamily(name, help, labels=[label] if label else [])
    for value, distribution in distributions.items():
        family.add_metric([value] if label else [], distribution.buckets(), distribution.sum)
    return family
