"""What a node has found out about its own host."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class DataPathFault:
    """A failed self-test, or a lasting failure to set up the data path."""

    cause: str
    network_id: str = ""
    """The swarm network that the node cannot serve; "" for all of them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class HostReport:
    """Empty for a healthy host, and from releases before 0.5.0."""

    faults: tuple[DataPathFault, ...] = ()
