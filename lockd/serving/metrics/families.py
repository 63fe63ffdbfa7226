"""Builds Prometheus metric families from plain counts and histograms, and renders them."""

from collections.abc import Mapping

from prometheus_client import GCCollector, ProcessCollector
from prometheus_client.core import CounterMetricFamily as Counter
from prometheus_client.core import GaugeMetricFamily as Gauge
from prometheus_client.core import HistogramMetricFamily, Metric
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector, CollectorRegistry

from lockd.logs.setup import dropped_lines
from lockd.serving.metrics.calls import CallMetrics
from lockd.serving.metrics.histogram import Histogram


def by_label[Family: (Counter, Gauge)](
    kind: type[Family], name: str, help: str, label: str, values: Mapping[str, float]
) -> Family:
    """Returns a counter or a gauge that has one series for each value of a label."""
    family = kind(name, help, labels=[label])
    for key, value in values.items():
        family.add_metric([key], value)
    return family


def call_counts(help: str, calls: CallMetrics) -> Metric:
    family = Counter("lockd_calls", help, labels=("method", "outcome"))
    for labels, count in calls.counts().items():
        family.add_metric(labels, count)
    return family


def dropped_log_lines() -> Metric:
    help = "Log lines that were dropped because the log was blocked, by kind: audit or other."
    return by_label(Counter, "lockd_log_lines_dropped", help, "kind", dropped_lines())


def histogram(name: str, help: str, label: str, distributions: Mapping[str, Histogram]) -> HistogramMetricFamily:
    family = HistogramMetricFamily(name, help, labels=[label] if label else [])
    for value, distribution in distributions.items():
        family.add_metric([value] if label else [], distribution.buckets(), distribution.sum)
    return family


def render(collector: Collector, accepted: str) -> tuple[bytes, str]:
    """Returns a collector's metrics with those of the process, and their media type. `accepted` is an Accept header."""
    registry = CollectorRegistry(auto_describe=False)
    registry.register(collector)
    ProcessCollector(registry=registry)
    GCCollector(registry=registry)
    encode, media_type = choose_encoder(accepted)
    return encode(registry), media_type
