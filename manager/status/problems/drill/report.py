"""The result of a drill."""

from dataclasses import dataclass
from enum import StrEnum

from common.model.service import Service
from common.model.stack import STACK_LABEL
from common.services.standby_labels import accepted_loss_of
from manager.cluster.reasons import Reason
from manager.store.state import State


class Fate(StrEnum):
    """What the loss of a node does to a service."""

    STAYS_DOWN = "stays-down"
    UNKNOWN = "unknown"
    """The drill has not settled."""
    FAILS_OVER = "fails-over"
    RESTARTS = "restarts"
    KEEPS_RUNNING = "keeps-running"


@dataclass(frozen=True, slots=True, kw_only=True)
class ServiceResult:
    """One affected service."""

    id: str
    name: str
    is_protected: bool
    fate: Fate
    nodes: tuple[str, ...] = ()
    """The names of the nodes that take over."""
    seconds: float = 0.0
    """From the loss until they have started its tasks."""
    loss_seconds: float = 0.0
    """The writes that a failover gives up if the node dies."""
    pause_loss_seconds: float = 0.0
    """The same if the node is only cut off, and writes until it pauses or its lease expires."""
    cut_off_loss_seconds: float = 0.0
    """The same if it writes until its lease expires, as when swarmd itself is dead."""
    reason: Reason | None = None
    """Why it, or some of its replicas, would not run."""

    @property
    def is_failure(self) -> bool:
        """Whether a promise of protection would be broken, or might be."""
        return self.is_protected and self.fate in (Fate.STAYS_DOWN, Fate.UNKNOWN)

    @property
    def is_interrupted(self) -> bool:
        """Whether it is down for ``seconds``."""
        return self.fate in (Fate.FAILS_OVER, Fate.RESTARTS)


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeResult:
    """The loss of one node."""

    id: str
    name: str
    keeps_quorum: bool
    is_only_manager: bool
    notes: tuple[str, ...]
    services: tuple[ServiceResult, ...]
    """The worst first."""


def is_protected(state: State, service: Service) -> bool:
    """Whether it is in a protected stack that fails over, or has asked for a failover."""
    stack = state.stacks.get(service.spec.labels.get(STACK_LABEL, ""))
    fails_over = stack and stack.protection and stack.protection.failover_after_seconds is not None
    return bool(accepted_loss_of(service) or fails_over)
