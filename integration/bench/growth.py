"""What one more item costs a daemon that has ten times as many of them already: it must not cost more.

Each module ``growth_*.py`` beside this one measures a part of swarmd: its function ``measure`` yields a ``Growth`` for
each kind of item. Costs are processor time, so that a busy machine does not count, and a ratio above ``RATIO_MAX``
means that something walks all items for the sake of one.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from importlib import import_module
from pathlib import Path

from integration.bench.rows import Peer, Row, row

RATIO_MAX = 1.5
"""The highest ratio that counts as constant: caches are colder and garbage collections longer with more items."""
LEAST_SECONDS = 1e-5
"""Less cannot be told from nothing."""
MILLISECONDS = 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class Growth:
    """The processor time of one item, in seconds, beside few and beside many others."""

    name: str
    few: int
    many: int
    at_few: Sequence[float]
    at_many: Sequence[float]
    kernel_at_few: Sequence[float] = (0.0,)
    """The part of it that the kernel takes for the same without swarmd, where that part grows."""
    kernel_at_many: Sequence[float] = (0.0,)

    @property
    def ratio(self) -> float:
        """How many times as much swarmd's own part costs beside many.

        By the least samples: others can only make one dearer.
        """
        few = min(self.at_few) - min(self.kernel_at_few)
        many = min(self.at_many) - min(self.kernel_at_many)
        return max(many, LEAST_SECONDS) / max(few, LEAST_SECONDS)


def measure() -> Iterator[Row]:
    """Two rows for each kind of item: its cost beside many, compared with few, and the ratio."""
    for part in parts():
        for growth in part():
            yield from _rows(growth)


def parts() -> Sequence[Callable[[], Iterator[Growth]]]:
    """The ``measure`` of each module ``growth_*.py``."""
    names = sorted(path.stem for path in Path(__file__).parent.glob("growth_*.py"))
    return [import_module(f"{__package__}.{name}").measure for name in names]


def _rows(growth: Growth) -> Iterator[Row]:
    yield _cost(growth, growth.name, growth.at_few, growth.at_many)
    name = growth.name
    if any(growth.kernel_at_many):
        alone = f"{name}: the kernel alone"
        yield _cost(growth, alone, growth.kernel_at_few, growth.kernel_at_many)
        name = f"{name}: the rest"
    mark = "" if growth.ratio <= RATIO_MAX else " (GROWS)"
    sizes = f"{growth.many:,} : {growth.few:,}"
    yield row("growth", f"{name}, {sizes}{mark}", "times", [growth.ratio])


def _cost(growth: Growth, name: str, at_few: Sequence[float], at_many: Sequence[float]) -> Row:
    few = Peer(name=f"{growth.few:,}", samples=[MILLISECONDS * one for one in at_few])
    many = [MILLISECONDS * one for one in at_many]
    return row("growth", f"{name}, with {growth.many:,}", "ms", many, few)
