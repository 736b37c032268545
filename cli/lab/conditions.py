"""Conditions of a host: how its network, clock, memory and disk differ from the machine's."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from common.errors import InvalidInputError
from common.text.sizes import size

NO_NAT, ONE_TO_ONE, HOME = "none", "one-to-one", "home"
_MIB: Final = 1024**2
_TEN_YEARS_SECONDS: Final = 87600 * 3600
_RANGES: Final = {
    "delay_seconds": (0, 10, "the delay must be at most 10s"),
    "loss_percent": (0, 100, "the loss must be from 0 to 100%"),
    "bits_per_second": (10**4, 250 * 10**6, "the rate must be from 10kbit to the relay's 250mbit"),
    "path_mtu": (576, 1500, "the path MTU must be from 576 to 1500"),
    "clock_seconds": (-_TEN_YEARS_SECONDS, _TEN_YEARS_SECONDS, "a clock can be at most 87600h off"),
    "memory_bytes": (128 * _MIB, 2**40, "the memory must be from 128m to 1t"),
    "disk_bytes_per_second": (10**6, 10**12, "the disk rate must be from 1MB to 1TB"),
}


@dataclass(frozen=True, kw_only=True)
class Conditions:
    """Zero turns a condition off. The path between two hosts has the worse delay, loss and MTU of the two."""

    delay_seconds: float = 0
    """Added to a round trip."""
    loss_percent: float = 0
    """In each direction."""
    bits_per_second: int = 0
    """Of the host's link, in each direction."""
    path_mtu: int = 0
    drops_fragments: bool = False
    drops_icmp: bool = False
    """Whether a packet that exceeds the path MTU is dropped without "fragmentation needed"."""
    nat: str = NO_NAT
    clock_seconds: float | None = None
    """The offset of swarmd's wall clock. Unlike None, 0 is a clock that can be stepped while swarmd runs."""
    memory_bytes: int = 0
    disk_bytes_per_second: int = 0

    def __post_init__(self) -> None:
        for name, (least, most, message) in _RANGES.items():
            if (value := getattr(self, name)) and not least <= value <= most:
                raise InvalidInputError(message)
        if self.drops_icmp and not self.path_mtu:
            raise InvalidInputError(
                "--drop-icmp has no effect without a path MTU",
                hint="add --path-mtu 1400, or --drop-icmp=false",
            )

    @property
    def needs_cgroup(self) -> bool:
        """Whether swarmd must run in the host's cgroup."""
        return bool(self.memory_bytes or self.disk_bytes_per_second)

    def needs_restart(self, before: "Conditions") -> bool:
        """Whether a swarmd that was started under other conditions must restart to see these."""
        gets_clock = before.clock_seconds is None and self.clock_seconds is not None
        return gets_clock or (before.memory_bytes, before.nat) != (self.memory_bytes, self.nat)

    def describe(self) -> Iterator[str]:
        """Those that are set, named like their flags."""
        texts = {
            f"delay {self.delay_seconds * 1000:g}ms": self.delay_seconds,
            f"loss {self.loss_percent:g}%": self.loss_percent,
            f"rate {self.bits_per_second / 10**6:g}mbit": self.bits_per_second,
            f"path-mtu {self.path_mtu}": self.path_mtu,
            "drop-fragments": self.drops_fragments,
            "drop-icmp": self.drops_icmp,
            f"nat {self.nat}": self.nat != NO_NAT,
            f"clock {self.clock_seconds or 0:+.10g}s": self.clock_seconds is not None,
            f"memory {self.memory_bytes // _MIB}MiB": self.memory_bytes,
            f"disk-rate {size(self.disk_bytes_per_second)}": self.disk_bytes_per_second,
        }
        return (text for text, is_set in texts.items() if is_set)


RENTED: Final = Conditions(
    delay_seconds=0.03,
    bits_per_second=100 * 10**6,
    path_mtu=1400,
    memory_bytes=1024 * _MIB,
    disk_bytes_per_second=200 * 10**6,
)
RENTED_DISK_BYTES: Final = 20 * 1024 * _MIB
