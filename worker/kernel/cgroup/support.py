"""Detects which optional cgroup limits the kernel supports. As in Docker, the others are discarded with a warning."""

from dataclasses import dataclass
from functools import cache
from pathlib import Path

from worker.kernel.cgroup.interface import Hierarchies, find_hierarchies, read_text
from worker.kernel.cgroup.v1_settings import BLKIO_WEIGHT_FILES


@dataclass(frozen=True, slots=True, kw_only=True)
class LimitSupport:
    """The limits that a kernel may lack."""

    memory: bool = True
    io_weight: bool = True

    def warnings(self) -> list[str]:
        """The lines for ``GET /info``."""
        found = {"memory limit": self.memory, "I/O weight": self.io_weight}
        return [f"WARNING: No {name} support" for name, exists in found.items() if not exists]


@cache
def limit_support() -> LimitSupport:
    """What this host supports; detected once."""
    return detect_support(find_hierarchies(read_text("/proc/self/mountinfo")), Path("/sys/block"))


def detect_support(found: Hierarchies, block_devices: Path) -> LimitSupport:
    """What these hierarchies support."""
    if {"memory", "pids"} & found.controllers.keys() or not found.unified:
        blkio = found.controllers.get("blkio")
        return LimitSupport(
            memory="memory" in found.controllers,
            io_weight=bool(blkio and _has_weights(Path(blkio), BLKIO_WEIGHT_FILES, block_devices)),
        )
    controllers = read_text(f"{found.unified}/cgroup.controllers").split()
    # The root has no weight files, but it has io.cost.qos if its children get io.weight.
    files = ("io.cost.qos", "io.weight", "io.bfq.weight")
    return LimitSupport(
        memory="memory" in controllers,
        io_weight="io" in controllers and _has_weights(Path(found.unified), files, block_devices),
    )


def _has_weights(root: Path, files: tuple[str, ...], block_devices: Path) -> bool:
    if any((root / file).exists() or any(root.glob(f"*/{file}")) for file in files):
        return True
    return any("bfq" in path.read_text() for path in block_devices.glob("*/queue/scheduler"))
