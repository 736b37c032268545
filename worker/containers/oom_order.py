"""The order in which the kernel's OOM killer takes containers, as values of ``oom_score_adj``. Pure.

The kernel kills the process with the highest ``resident + swapped + oom_score_adj * total / 1000``. It compares
processes, not containers, so fixed scores cannot put many small processes before one large one. Instead:

1. Each rank's score is below the previous one's by at least the share of memory of its own largest container. No
   process is larger than its container, so none can overtake even the smallest process of an earlier rank.
2. These shares add up to at most the whole memory, so all scores fit between 0 and 1000. They need no
   ``CAP_SYS_RESOURCE``, and swarmd and the host's services, at 0 or below, come last.
3. The rest of the range is divided among the ranks, as room for growth until the next measurement.
4. In Docker, a positive score means "before the others". So the range ends at the lowest such score on the node.
"""

from collections.abc import Iterable
from enum import IntEnum
from typing import Final

from common.model.container_spec import MountType
from worker.containers.record import Container

KILLED_FIRST: Final = 1000
"""The score of work that can be repeated, such as builds and clones."""
_PERSISTENT: Final = (MountType.VOLUME.value, MountType.BIND.value)


class Rank(IntEnum):
    """The first is killed first."""

    UNRESERVED = 0
    UNRESERVED_WRITER = 1
    RESERVED = 2
    RESERVED_WRITER = 3


def rank_of(container: Container, used_bytes: int) -> Rank | None:
    """None for a container with an explicit score. One that exceeds its reservation counts as having none."""
    if container.config.spec.oom_score_adj:
        return None
    is_writer = any(mount.type in _PERSISTENT and not mount.read_only for mount in container.mounts)
    reserved = container.config.resources.reservations.memory_bytes
    if reserved and used_bytes <= reserved:
        return Rank.RESERVED_WRITER if is_writer else Rank.RESERVED
    return Rank.UNRESERVED_WRITER if is_writer else Rank.UNRESERVED


def scores_of(
    used: Iterable[tuple[Rank, int]],
    *,
    daemon_bytes: int,
    total_bytes: int,
    explicit: Iterable[int] = (),
) -> dict[Rank, int]:
    """The score of each rank, from the rank and the used bytes of each container."""
    largest = dict.fromkeys(Rank, 0)
    for rank, size in used:
        largest[rank] = max(largest[rank], size)
    shares = [-(-size * KILLED_FIRST // total_bytes) for size in (*largest.values(), daemon_bytes)]
    score = min((given for given in explicit if given > 0), default=KILLED_FIRST)
    room = max(score - sum(shares), 0) // len(shares)
    scores = {}
    for rank in Rank:
        score -= max(shares[rank] + room, 1)
        scores[rank] = max(score, 0)
    return scores


def write_order(before: int, after: int) -> tuple[bool, int]:
    """Sorts the changes of scores so that the order also holds between two of them: memory may run out just then.

    Raises come first, from the highest score down, and then the others from the lowest up.
    """
    return (False, -after) if after > before else (True, after)
