"""The list of control loops: the leader runs them on the store, and a drill on a copy of the state."""

from collections.abc import Callable, Sequence
from typing import Any

from common.system.clock import Clock
from manager.allocator.loop import AllocatorLoop
from manager.allocator.network_loop import NetworkLoop
from manager.allocator.node_numbers import NodeNumberLoop
from manager.autoscaling.measurements import Measurements
from manager.cluster.control_loop import Loop
from manager.cluster.traffic.loop import TrafficLoop
from manager.cluster.traffic.site_loop import SiteLoop
from manager.data.backups.loops import BackupPartLoop, BackupScheduleLoop
from manager.data.clones.loop import CloneLoop
from manager.data.moves.loops import ColocationLoop, EvacuationLoop, GatheringLoop, MoveLoop
from manager.data.protection.loop import ProtectionLoop
from manager.data.recovery.loop import RecoveryLoop
from manager.data.restores.loop import RestoreLoop
from manager.data.rewinds.loop import RewindLoop
from manager.data.standbys.loops import (
    ArchiveLoop,
    FailoverLoop,
    StandbyPlacementLoop,
    StandbySyncLoop,
)
from manager.orchestrator.loops import (
    AttachmentTaskLoop,
    ConstraintLoop,
    LeaseLoop,
    RemovedServicesLoop,
    TaskLeaseLoop,
    TaskReaperLoop,
    VerificationLoop,
)
from manager.orchestrator.scaling_loop import ScalingLoop
from manager.orchestrator.service_loop import ServiceLoop
from manager.orchestrator.views import IsPulling
from manager.routes.claims import ClaimLoop
from manager.services.one_off.loop import OneOffLoop
from manager.services.rebalance.loop import RebalanceLoop
from manager.services.stacks.loop import ReleaseLoop
from manager.volumes.loops import AdoptionLoop, CopyLoop, ReadCheckLoop


def control_loops(
    clock: Clock,
    seconds_since_behind: Callable[[], float],
    measurements: Measurements,
    is_pulling: IsPulling = lambda _successor, _old: False,
) -> Sequence[Loop[Any]]:
    """New instances, for one leader epoch or one drill."""
    return (
        NetworkLoop(),
        NodeNumberLoop(),
        TrafficLoop(),
        SiteLoop(),
        AllocatorLoop(),
        ServiceLoop(seconds_since_behind, measurements.load_of, is_pulling),
        ScalingLoop(measurements),
        VerificationLoop(),
        RemovedServicesLoop(),
        ConstraintLoop(),
        TaskLeaseLoop(),
        LeaseLoop(clock),
        TaskReaperLoop(),
        AttachmentTaskLoop(),
        AdoptionLoop(),
        CopyLoop(),
        ReadCheckLoop(),
        EvacuationLoop(),
        GatheringLoop(),
        ColocationLoop(),
        MoveLoop(),
        BackupScheduleLoop(),
        BackupPartLoop(),
        RestoreLoop(),
        RecoveryLoop(),
        ProtectionLoop(),
        StandbyPlacementLoop(),
        StandbySyncLoop(),
        FailoverLoop(),
        ArchiveLoop(),
        ReleaseLoop(),
        RewindLoop(),
        CloneLoop(),
        RebalanceLoop(),
        OneOffLoop(),
        ClaimLoop(),
    )
