"""How overlay traffic travels in the whole swarm. All of it needs the feature ``mesh``."""

from dataclasses import dataclass
from enum import IntEnum

from common.model.fields import Timestamp


class TrafficStage(IntEnum):
    """The steps between plain and encrypted traffic. Nodes at adjacent stages reach each other."""

    PLAIN = 0
    TESTING = 1
    """WireGuard runs between all nodes, and is probed."""
    ACCEPTING = 2
    """Nodes accept both, and send plain VXLAN."""
    SENDING = 3
    """Nodes accept both, and send through WireGuard."""
    ENCRYPTED = 4
    """Nodes refuse plain VXLAN."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Traffic:
    """The user's settings, and the leader's progress towards them."""

    encrypts: bool = False
    prefers_nearby: bool = False
    stage: TrafficStage = TrafficStage.PLAIN
    changed_at: Timestamp = 0.0
    """When ``encrypts`` or ``stage`` last changed."""
    error: str = ""
    """Why the last switch was taken back."""

    @property
    def is_switching(self) -> bool:
        """Whether a further stage is to follow."""
        return self.stage is not (TrafficStage.ENCRYPTED if self.encrypts else TrafficStage.PLAIN)
