"""The protection of a stack, and what it means for each service that uses the stack's volumes."""

from dataclasses import dataclass
from typing import Final

from common.model.fields import Seconds

DEFAULT_MAX_LOSS_SECONDS: Final = 300.0
DEFAULT_POINTS_SECONDS: Final = 24 * 3600.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Protection:
    """What the user has asked for. It belongs to no release, so no deploy or rollback ends it."""

    max_loss_seconds: Seconds = DEFAULT_MAX_LOSS_SECONDS
    failover_after_seconds: Seconds | None = 0.0
    """For how long a lost node is waited for at least; None: there is no failover. Needs ``pairs``."""
    guards_binds: bool = False
    """No service leaves the files in a writable bind behind, and no limit per node spreads replicas to empty volumes.
    False if 0.4.0 has protected it. Needs ``pairs``."""
    points_seconds: Seconds | None = None
    """How long restore points are kept; 0.0: they are off. None if it was protected without ``rewinds``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceProtection:
    """The settings that follow from it for one service. A duration in the service's own labels takes precedence."""

    stack: str
    """The protected stack. A service outside of it is protected if it uses one of its volumes."""
    standby_seconds: Seconds
    max_loss_seconds: Seconds
    lease_seconds: Seconds = 0.0
    """0.0 for a service that writes to no protected volume."""
    group: str = ""
    """The volumes of services with the same stack and group are kept on one node; "": they stay where they are."""
    failover_after_seconds: Seconds | None = 0.0
    shares_volumes: bool = False
    """It has several replicas, which all use one copy of each volume. Needs ``pairs``."""
