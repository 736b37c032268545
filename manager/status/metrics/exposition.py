"""Writes Prometheus' text format. The only module that imports prometheus-client."""

from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate
from typing import Final

from prometheus_client import generate_latest
from prometheus_client.metrics_core import HistogramMetricFamily, Metric
from prometheus_client.registry import Collector, CollectorRegistry
from prometheus_client.utils import floatToGoString
from typing_extensions import override

from common.metrics.series import plausible

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
LABEL_CHARACTERS_MAX: Final = 256
Labels = Mapping[str, str]


class Families(Collector):
    """Metric families in the order of their first sample. A later sample replaces one with the same labels."""

    def __init__(self) -> None:
        self._families: dict[str, tuple[str, str, dict[tuple[tuple[str, str], ...], float]]] = {}
        self._histograms: list[Metric] = []

    def gauge(self, name: str, text: str, value: float, labels: Labels | None = None) -> None:
        """Adds a sample, unless its value is missing."""
        self._add(name, "gauge", text, value, labels or {})

    def counter(self, name: str, text: str, value: float, labels: Labels | None = None) -> None:
        """Adds a sample, unless its value is missing; the name ends with ``_total``."""
        self._add(name, "counter", text, value, labels or {})

    def histograms(
        self, name: str, text: str, bounds: Sequence[float], actions: Mapping[str, Sequence[float]]
    ) -> None:
        """Adds a histogram for each action, from its count in each bucket, the count above them, and the sum."""
        family = HistogramMetricFamily(name, text, labels=["action"])
        limits = [*map(floatToGoString, bounds), "+Inf"]
        for action, values in actions.items():
            if len(values) == len(limits) + 1 and all(plausible(value) >= 0 for value in values):
                buckets = list(zip(limits, accumulate(values[:-1]), strict=True))
                family.add_metric([action], buckets, values[-1])
        self._histograms.append(family)

    def render(self) -> bytes:
        """The text. It takes about 10 microseconds per sample."""
        registry = CollectorRegistry()
        registry.register(self)
        return generate_latest(registry)

    @override
    def collect(self) -> Iterable[Metric]:
        for name, (kind, text, samples) in self._families.items():
            family = Metric(name.removesuffix("_total") if kind == "counter" else name, text, kind)
            for labels, value in samples.items():
                family.add_sample(name, dict(labels), value)
            yield family
        yield from self._histograms

    def _add(self, name: str, kind: str, text: str, value: float, labels: Labels) -> None:
        if plausible(value) >= 0:
            samples = self._families.setdefault(name, (kind, text, {}))[2]
            samples[tuple((key, label_value(one)) for key, one in labels.items() if one)] = value


def label_value(text: str) -> str:
    """Bounded, and without control characters."""
    text = text[:LABEL_CHARACTERS_MAX]
    return text if text.isprintable() else "".join(c if c.isprintable() else "?" for c in text)


def label_text(labels: Labels) -> str:
    """The labels as they appear between braces, without the empty ones."""
    return ",".join(f'{key}="{_escaped(value)}"' for key, value in labels.items() if value)


def _escaped(text: str) -> str:
    return label_value(text).replace("\\", "\\\\").replace('"', '\\"')
