"""The leader's loop that sends nodes their desired certificates and rotates the root CA."""

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from typing import Final, Never

from common.errors import StaleVersionError
from common.model.cluster import Cluster, RootCa
from common.model.node import Node
from common.pki.tokens import new_token
from common.protocol.messages import NodeTold
from common.system.clock import Clock
from manager.cluster.node_ca.root_rotation import completed, next_turn, node_told_for, nodes_behind
from manager.cluster.node_ca.roots import issuer_key, trust_of
from manager.store.changes import Update
from manager.store.store import Store
from manager.store.watch import Watch, WatchLaggedError

TURN_SECONDS: Final = 3.0
"""The pause between two groups of nodes."""
LOOK_SECONDS: Final = 0.5
"""The shortest pause between two checks of all nodes."""

log = logging.getLogger("swarmd.ca")


class RootRotationLoop:
    """Runs root rotations, also one that another leader began; ``node_told`` gives what each node is sent.

    Everything that must survive is in the store. The set of nodes that were asked is not: a new leader asks the
    nodes that are still behind again, which is harmless.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        is_member: Callable[[str], bool],
        notify_nodes: Callable[[Iterable[str]], None],
    ) -> None:
        """``is_member``: whether the node runs a manager; ``notify_nodes`` sends ``NodeTold`` to connected nodes."""
        self._store, self._clock = store, clock
        self._is_member, self._notify_nodes = is_member, notify_nodes
        self._is_loaded = False
        self._requested: set[str] = set()
        self._requested_issuer = b""
        """The issuer of the requested certificates."""

    def node_told(self, node: Node, managers: tuple[str, ...] = ()) -> NodeTold | None:
        """The desired role and certificate of a node, with its managers; None: not known yet."""
        root = self._root()
        if root is None or not self._is_loaded:
            return None
        is_turn = node.id in self._requested and issuer_key(root) == self._requested_issuer
        return node_told_for(
            root, node, managers, is_member=self._is_member(node.id), is_turn=is_turn
        )

    async def run(self, epoch_store: Store) -> Never:
        """Runs while this manager leads; ``epoch_store`` is the store for this leader epoch."""
        self._requested, self._requested_issuer = set(), b""
        wakeup = asyncio.Event()
        wakeup.set()
        async with self._store.watch(Node, Cluster) as watch, asyncio.TaskGroup() as group:
            group.create_task(_wake_on_changes(watch, wakeup))
            while True:
                await wakeup.wait()
                wakeup.clear()
                while await self._advance(epoch_store):
                    await self._clock.sleep(TURN_SECONDS)
                await self._clock.sleep(LOOK_SECONDS)
        raise AssertionError("runs until it is cancelled")

    async def _advance(self, epoch_store: Store) -> bool:
        """Asks the next nodes to renew, or completes the rotation; returns whether nodes were asked."""
        root = self._root()
        if root is None:
            return False
        if not self._is_loaded:
            await asyncio.to_thread(_load, root)
            self._is_loaded = True
            self._notify_nodes(self._store.state.nodes)
        if issuer_key(root) != self._requested_issuer:
            self._requested, self._requested_issuer = set(), issuer_key(root)
        waiting = nodes_behind(root, self._store.state.nodes.values())
        self._requested &= {node.id for node in waiting}
        if root.rotation is not None and not waiting:
            await self._complete(epoch_store)
            return False
        turn = next_turn(waiting, self._requested)
        self._requested.update(turn)
        self._notify_nodes(turn)
        return bool(turn)

    async def _complete(self, epoch_store: Store) -> None:
        cluster = self._store.state.cluster()
        if cluster is None or cluster.root_ca.rotation is None:
            return
        certificate = cluster.root_ca.rotation.certificate
        tokens = str(new_token(certificate)), str(new_token(certificate))
        root = completed(cluster.root_ca, *tokens)
        try:
            await epoch_store.propose([Update(object=replace(cluster, root_ca=root))])
        except StaleVersionError:
            return  # the change triggers another check
        log.info("root CA rotation is complete: the previous root CA is no longer trusted")

    def _root(self) -> RootCa | None:
        cluster = self._store.state.cluster()
        return cluster.root_ca if cluster is not None and cluster.root_ca.certificate else None


def _load(root: RootCa) -> None:
    """Loads the cryptography library, which is slow, and caches the certificates."""
    issuer_key(root)
    trust_of(root)


async def _wake_on_changes(watch: Watch, wakeup: asyncio.Event) -> Never:
    while True:
        with suppress(WatchLaggedError):  # the state is read anyway
            await watch.take()
        wakeup.set()
