"""Merges the requests that routers report for some services, and renders them as JSON. Pure."""

from collections.abc import Callable, Sequence
from typing import Any, Final

from common.metrics import series
from common.metrics.series import MISSING, REQUEST_QUANTITIES, Series

_NAMES: Final = (*REQUEST_QUANTITIES[:-1], "ResponseSeconds")
_DIGITS: Final = 4


def add_requests(total: Sequence[Series], packed: Sequence[bytes], length: int) -> list[Series]:
    """The total with a router's series, if it has sent any.

    Raises:
        ValueError: they are invalid.
    """
    if not packed:
        return list(total)
    own = [series.unpack(data, length) for data in packed[: len(REQUEST_QUANTITIES)]]
    return [series.add_up(pair, length) for pair in zip(total, own, strict=True)]


def render_requests(total: Sequence[Series], step: int) -> dict[str, Any]:
    """As the total of a service's usage; with ``step`` 0 it has no series."""

    def summary(reduce: Callable[[Series], float]) -> dict[str, float | None]:
        return dict(zip(_NAMES, map(_number, _with_mean_time([*map(reduce, total)])), strict=True))

    def columns(step: int) -> list[tuple[float, ...]]:
        points = zip(*(series.downsample(one, step) for one in total), strict=True)
        return list(zip(*map(_with_mean_time, points), strict=True))

    return {
        "Current": summary(lambda one: one[-1]),
        "Average": summary(series.mean),
        "Peak": dict(zip(_NAMES, (_number(series.peak(one)) for one in columns(1)), strict=True)),
        "Series": dict(zip(_NAMES, ([*map(_number, one)] for one in columns(step)), strict=True))
        if step
        else None,
    }


def _with_mean_time(sample: Sequence[float]) -> tuple[float, ...]:
    """Replaces the sum of the response times by their mean."""
    return (*sample[:-1], sample[-1] / sample[0] if sample[0] > 0 else MISSING)


def _number(value: float) -> float | None:
    return round(value, _DIGITS) if series.plausible(value) >= 0 else None
