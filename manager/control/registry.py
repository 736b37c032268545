"""Starts all control loops of a leader."""

import asyncio
import math
import random  # noqa: TID251 - only named as a type
from collections.abc import Callable, Iterable
from typing import Any, Never

from common.ids import id_source
from common.system.clock import Clock
from manager.allocator.loop import AllocatorLoop
from manager.allocator.network_loop import NetworkLoop
from manager.allocator.node_numbers import NodeNumberLoop
from manager.control.loop import Loop, run_together
from manager.control.success_gate import SuccessGate
from manager.data.backups.loops import BackupPartLoop, BackupScheduleLoop
from manager.data.moves.loops import EvacuationLoop, GatheringLoop, MoveLoop
from manager.data.recovery.loop import RecoveryLoop
from manager.data.restores.loop import RestoreLoop
from manager.data.standbys.loops import FailoverLoop, StandbyPassLoop, StandbyPlacementLoop
from manager.data.volumes.loops import AdoptionLoop, CopyLoop
from manager.load.measurements import Measurements
from manager.one_off.loop import OneOffLoop
from manager.orchestrator.loops import (
    AttachmentTaskLoop,
    ConstraintLoop,
    LeaseLoop,
    RemovedServicesLoop,
    TaskReaperLoop,
    VerificationLoop,
)
from manager.orchestrator.scaling_loop import ScalingLoop
from manager.orchestrator.service_loop import ServiceLoop
from manager.rebalance.loop import RebalanceLoop
from manager.routes.claims import ClaimLoop
from manager.scheduler.loop import run_scheduler
from manager.stacks.loop import ReleaseLoop
from manager.store.confirmation import LeaderConfirmations
from manager.store.store import Store


async def run_loops(
    store: Store,
    clock: Clock,
    rng: random.Random,
    confirmations: LeaderConfirmations | None = None,
    seconds_since_behind: Callable[[], float] = lambda: math.inf,
    measurements: Measurements | None = None,
) -> Never:
    """Runs all control loops while this manager leads; they interact only through the store.

    With ``confirmations``, a rollout or a release succeeds only after the nodes have confirmed it.
    ``seconds_since_behind`` gives for how long the swarm has kept up with its work.
    ``measurements`` are the dispatcher's.
    """
    new_id, measurements = id_source(rng), measurements or Measurements(clock.monotonic)
    gate = None if confirmations is None else SuccessGate(confirmations, new_id)
    loops: Iterable[Loop[Any]] = (
        NetworkLoop(),
        NodeNumberLoop(),
        AllocatorLoop(),
        ServiceLoop(seconds_since_behind, measurements.load_of),
        ScalingLoop(measurements),
        VerificationLoop(),
        RemovedServicesLoop(),
        ConstraintLoop(),
        LeaseLoop(clock),
        TaskReaperLoop(),
        AttachmentTaskLoop(),
        AdoptionLoop(),
        CopyLoop(),
        EvacuationLoop(),
        GatheringLoop(),
        MoveLoop(),
        BackupScheduleLoop(),
        BackupPartLoop(),
        RestoreLoop(),
        RecoveryLoop(),
        StandbyPlacementLoop(),
        StandbyPassLoop(),
        FailoverLoop(),
        ReleaseLoop(),
        RebalanceLoop(),
        OneOffLoop(),
        ClaimLoop(),
    )
    async with asyncio.TaskGroup() as group:
        group.create_task(run_together(loops, store, clock, new_id, gate))
        group.create_task(run_scheduler(store, clock))
    raise AssertionError("loops run until they are cancelled")
