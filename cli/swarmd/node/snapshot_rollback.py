"""``swarm snapshot rollback``: replaces a manager's Raft log by one of its local snapshots.

The node keeps its ID and address, so workers reconnect and volumes stay claimed. It becomes the only manager.
"""

import asyncio
import logging
from dataclasses import replace
from pathlib import Path

from cli.swarmd.node.init import first_credentials, first_node, only_manager_changes
from cli.swarmd.node.lifecycle import Lifecycle
from cli.swarmd.node.member_address import new_member_id
from cli.swarmd.node.state_directory import Membership, NodePaths
from common.errors import ConflictError, InvalidInputError, os_errors
from common.model.cluster import DEFAULT_CERT_EXPIRY_SECONDS, Cluster
from common.model.node import Availability
from common.model.traffic import TrafficStage
from common.pki.lock import Lock
from common.protocol.network_records import NodeRecord
from manager.cluster.clock.clocks import SwarmClock
from manager.cluster.features import downgrade_refusal
from manager.data.restores.rolled_back_state import rolled_back_objects, with_present_encryption
from manager.raft.replicated_log import ReplicatedLog
from manager.store.snapshot import Copies, pack_snapshot, unpack_snapshot
from manager.store.state import State
from manager.volumes.history_notes import rolled_back
from worker.agent.state_file import StateFile

INTERRUPTED = "a snapshot rollback was interrupted: run `swarmctl swarm snapshot rollback` again"
"""Stored as ``Membership.removed`` until the new log is complete, so that a restart does not use half of it."""
log = logging.getLogger("swarmd.node")


async def roll_back(lifecycle: Lifecycle, snapshot_id: str, key: str, *, force: bool) -> str:
    """Implements ``SwarmNode.roll_back``; the caller holds ``lifecycle.change_lock``."""
    paths, deps = lifecycle.paths, lifecycle.deps
    before = paths.manager_membership()
    _check_allowed(lifecycle, force=force)
    lock = Lock.parse(key) if key else paths.node_keys.lock
    cluster, saved, lock = await asyncio.to_thread(_read, paths, snapshot_id, lock, before)
    after = replace(
        before, member_id=new_member_id(deps.rng), is_joining=False, is_promoted=False, removed=""
    )
    lifetime = cluster.spec.ca_config.node_cert_expiry_seconds or DEFAULT_CERT_EXPIRY_SECONDS
    credentials = await asyncio.to_thread(
        first_credentials, cluster.root_ca, after, deps.clock.now(), lifetime
    )
    sends_encrypted = await asyncio.to_thread(_sends_encrypted, deps.worker.agent.state_path)
    # Before anything is stopped: on a full disk the rollback ends here.
    paths.membership.write(replace(before, removed=INTERRUPTED))
    replaced = lifecycle.running.member.manager if lifecycle.running else None
    present = replaced.store.state if replaced is not None else None
    await lifecycle.stop()
    lifecycle.failure, lifecycle.locked = INTERRUPTED, None
    paths.membership.write(replace(before, removed=INTERRUPTED))  # the member may have rewritten it
    latest = present if present and present.cluster() else saved
    now = SwarmClock(latest, before.node_id, deps.clock).after_all_writes()
    objects = await asyncio.to_thread(rolled_back_objects, saved, present, now)
    objects["cluster"] = [
        with_present_encryption(
            rolled_back(cluster, now),
            present.cluster() if present else None,
            now,
            sends_encrypted=sends_encrypted,
        )
    ]
    copies = Copies(index=saved.index, epoch=saved.epoch, objects=objects, requests=(), answers=())
    await asyncio.to_thread(paths.forget_all_but_snapshots)
    if lock is not None:
        await asyncio.to_thread(paths.node_keys.begin, lock)
    lifecycle.write_certificate(credentials)

    async def start(raft: ReplicatedLog) -> None:
        await raft.restore(copies.index, pack_snapshot(copies))

    running = await lifecycle.start(after, start)
    manager = running.member.manager
    assert manager is not None, "it has a member id"  # noqa: S101 - our own mistake
    try:
        await manager.log.until_leader()
        own = first_node(after, Availability.ACTIVE, lifecycle.describe())
        for changes in only_manager_changes(manager.store.state, own):
            await manager.store.propose(changes)
        paths.membership.write(after)
    except BaseException:
        await running.end()
        raise
    lifecycle.set_running(running)
    log.warning("rolled the swarm back to a snapshot", extra={"snapshot": snapshot_id})
    return after.node_id


def _sends_encrypted(agent_state: Path) -> bool:
    with os_errors(f"cannot read {agent_state}"):
        records = StateFile.read(agent_state).records() if agent_state.exists() else {}
    nodes = (record for record in records.values() if isinstance(record, NodeRecord))
    return any(node.stage >= TrafficStage.SENDING for node in nodes)


def _check_allowed(lifecycle: Lifecycle, *, force: bool) -> None:
    manager = lifecycle.running.member.manager if lifecycle.running else None
    if manager is not None:
        status = manager.status()
        if any(one != status.me and one.member_id in status.reachable for one in status.members):
            raise ConflictError(
                "other managers are running, and would keep the current state",
                hint="demote or stop them first",
            )
    if not force and lifecycle.paths.has_log() and lifecycle.failure != INTERRUPTED:
        raise ConflictError(
            "this manager has a Raft log, and all changes since the snapshot would be lost",
            hint="use --force to replace it",
        )


def _read(
    paths: NodePaths, snapshot_id: str, lock: Lock | None, membership: Membership
) -> tuple[Cluster, State, Lock | None]:
    """Verifies the whole snapshot; returns its state and the lock that protects it now.

    The state gets that lock too. Its own autolock setting may be older, with an unlock key that nobody has kept.
    """
    saved, is_locked = paths.snapshots.open(snapshot_id, lock)
    state = unpack_snapshot(saved.parts()).state
    cluster, lock = state.cluster(), lock if is_locked else None
    if cluster is None or cluster.id != membership.cluster_id:
        raise InvalidInputError(f"snapshot {snapshot_id} belongs to another swarm")
    if reason := downgrade_refusal(cluster.features):
        raise InvalidInputError(reason)
    encryption = replace(cluster.spec.encryption_config, auto_lock_managers=is_locked)
    cluster = replace(
        cluster,
        spec=replace(cluster.spec, encryption_config=encryption),
        unlock_key=lock.text if lock else "",
    )
    return cluster, state, lock
