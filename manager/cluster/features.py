"""The feature gate: the leader enables a feature once every manager supports it, and then refuses older managers."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Collection, Container, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import Final

from common.errors import ForbiddenError, StaleVersionError
from common.features import SUPPORTED, is_enabled, reported_features
from common.model.cluster import Cluster
from common.model.node import Node, NodeState, Role
from common.system.clock import Clock
from common.version import VERSION
from manager.raft.membership import RaftStatus
from manager.store.changes import Update
from manager.store.state import State
from manager.store.store import Store

CHECK_SECONDS: Final = 0.5
"""How often the leader checks the managers while a feature is not enabled: Raft membership has no watch."""

log = logging.getLogger("swarmd.manager")


@dataclass(frozen=True, slots=True, kw_only=True)
class OutdatedNode:
    """A node that last reported a release without some features of this one."""

    node: Node
    missing: tuple[str, ...]
    """The features that it lacks."""
    blocks: tuple[str, ...]
    """Those of them that the swarm cannot enable until this node is upgraded; empty for a worker."""


def outdated_nodes(
    nodes: Iterable[Node], cluster: Cluster | None, members: Container[str] = ()
) -> list[OutdatedNode]:
    """The nodes to upgrade, in the given order. ``members`` are the node ids of the Raft members. Pure."""
    outdated = []
    for node in nodes:
        missing = _without(SUPPORTED, reported_features(node))
        if missing:
            disabled = tuple(name for name in missing if not is_enabled(cluster, name))
            blocks = disabled if node.spec.role is Role.MANAGER or node.id in members else ()
            outdated.append(OutdatedNode(node=node, missing=missing, blocks=blocks))
    return outdated


def features_to_enable(
    state: State, raft: RaftStatus, joining: Collection[str] = ()
) -> tuple[str, ...]:
    """The features that every manager supports and the swarm has not enabled yet. Pure.

    The Raft members count whatever their role, and so do the nodes that are ``joining`` them: they receive the log.
    """
    if any(peer.member_id not in raft.reachable for peer in raft.members):
        return ()
    members = {*raft.nodes, *joining}
    found = _supported_by(state, members, _disabled(state.cluster()))
    if not found:
        return ()  # the usual case during an upgrade, decided without a scan of all nodes
    managers = (node.id for node in state.nodes.values() if node.spec.role is Role.MANAGER)
    return _supported_by(state, managers, found)


def _supported_by(
    state: State, node_ids: Iterable[str], features: tuple[str, ...]
) -> tuple[str, ...]:
    """Only a report to this leader counts: a node may have been rolled back since an earlier one."""
    for node_id in node_ids:
        node = state.nodes.get(node_id)
        if node is None or node.status.state is not NodeState.READY or node.version < state.epoch:
            return ()
        features = tuple(name for name in features if name in reported_features(node))
    return features


def manager_refusal(cluster: Cluster | None, name: str, features: Container[str]) -> str:
    """Why the node ``name``, whose release has ``features``, cannot be a manager; "" if it can. Pure."""
    missing = _without(cluster.features, features) if cluster is not None else ()
    if not missing:
        return ""
    return (
        f"node {name} cannot be a manager: its swarmd is too old for features that this swarm has enabled "
        f"({', '.join(missing)}). Upgrade it to swarmd {VERSION} or later, or use it as a worker"
    )


def downgrade_refusal(enabled: Iterable[str]) -> str:
    """Why this release cannot manage a swarm with the ``enabled`` features; "" if it can. Pure."""
    unknown = _without(enabled, SUPPORTED)
    if not unknown:
        return ""
    return (
        f"swarmd {VERSION} cannot manage this swarm: a later release has enabled features that it does not support "
        f"({', '.join(unknown)}). Upgrade swarmd on this host"
    )


def _disabled(cluster: Cluster | None) -> tuple[str, ...]:
    return _without(SUPPORTED, cluster.features) if cluster is not None else ()


def _without(features: Iterable[str], others: Container[str]) -> tuple[str, ...]:
    return tuple(name for name in features if name not in others)


class FeatureGate:
    """Enables features while this manager leads, and keeps that from racing with a manager that joins."""

    def __init__(self, store: Store, raft_status: Callable[[], RaftStatus], clock: Clock) -> None:
        self._store, self._raft_status, self._clock = store, raft_status, clock
        self._enabling = asyncio.Lock()
        self._joining: list[str] = []

    async def run(self, epoch_store: Store) -> None:
        """Runs in one leader epoch until all features of this release are enabled."""
        while _disabled(self._store.state.cluster()):
            await self._clock.sleep(CHECK_SECONDS)
            async with self._enabling:
                await self._enable(epoch_store)

    @asynccontextmanager
    async def admit(self, node_id: str, features: Container[str]) -> AsyncIterator[None]:
        """The context in which a node is added to the Raft group: meanwhile it counts as a member.

        Raises:
            ForbiddenError: the swarm has enabled a feature that is not among the node's ``features``.
        """
        async with self._enabling:
            await self._store.up_to_date()
            reason = manager_refusal(self._store.state.cluster(), node_id, features)
            if reason:
                raise ForbiddenError(reason)
            self._joining.append(node_id)
        try:
            yield
        finally:
            self._joining.remove(node_id)

    async def _enable(self, epoch_store: Store) -> None:
        state = self._store.state
        cluster = state.cluster()
        features = features_to_enable(state, self._raft_status(), self._joining)
        if cluster is None or not features:
            return
        enabled = replace(cluster, features=(*cluster.features, *features))
        try:
            await epoch_store.propose([Update(object=enabled)])
        except StaleVersionError:
            return  # decided again at the next check
        log.info("enabled features", extra={"features": " ".join(features)})
