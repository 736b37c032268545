"""What a node has found out about its own host."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final

from common.model.endpoint import Protocol
from common.text.plain_text import one_line

ENTRIES_MAX: Final = 64
"""Of each list of a report."""
CAUSE_CHARACTERS_MAX: Final = 400


@dataclass(frozen=True, slots=True, kw_only=True)
class DataPathFault:
    """A failed self-test, or a lasting failure to set up the data path."""

    cause: str
    network_id: str = ""
    """The swarm network that the node cannot serve; "" for all of them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BlockedPort:
    """A port of a service that the node cannot publish, as a rule because another program has it."""

    protocol: Protocol
    port: int
    cause: str


@dataclass(frozen=True, slots=True, kw_only=True)
class HostReport:
    """Empty for a healthy host, and from releases before 0.5.0."""

    faults: tuple[DataPathFault, ...] = ()
    errors: tuple[str, ...] = ()
    """Lasting failures to apply changes, in spite of which the node serves its networks."""
    blocked_ports: tuple[BlockedPort, ...] = ()

    def bounded(self) -> "HostReport":
        """With short lists and short printable texts. The last entry of a list that was cut says so."""
        return HostReport(
            faults=tuple(
                DataPathFault(cause=cause, network_id=_short(fault.network_id))
                for fault, cause in zip(
                    self.faults, _causes([fault.cause for fault in self.faults]), strict=False
                )
            ),
            errors=tuple(_causes(self.errors)),
            blocked_ports=tuple(
                replace(blocked, cause=cause)
                for blocked, cause in zip(
                    self.blocked_ports,
                    _causes([blocked.cause for blocked in self.blocked_ports]),
                    strict=False,
                )
            ),
        )


def _causes(causes: Sequence[str]) -> list[str]:
    kept = list(causes[:ENTRIES_MAX])
    if more := len(causes) - len(kept):
        kept[-1] = f"({more} more are not reported) {kept[-1]}"
    return list(map(_short, kept))


def _short(text: str) -> str:
    return one_line(text[:CAUSE_CHARACTERS_MAX])[:CAUSE_CHARACTERS_MAX]
