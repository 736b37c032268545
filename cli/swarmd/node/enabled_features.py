"""A manager records the swarm's enabled features on its disk, and stops if it does not support one."""

import logging
from collections.abc import Iterable
from contextlib import suppress
from typing import Final, Never

from cli.swarmd.node.state_directory import NodePaths
from common.errors import SystemFailureError
from common.model.cluster import Cluster
from common.system.clock import Clock
from manager.cluster.features import downgrade_refusal
from manager.store.store import Store
from manager.store.watch import WatchLaggedError

RETRY_SECONDS: Final = 5.0

log = logging.getLogger("swarmd.node")


async def follow_features(store: Store, paths: NodePaths, clock: Clock) -> Never:
    """Records the enabled features whenever the cluster object changes.

    Raises:
        SystemFailureError: the swarm has enabled a feature that this release does not support.
    """
    async with store.watch(Cluster) as watch:
        while True:
            cluster = store.state.cluster()
            enabled = cluster.features if cluster is not None else ()
            is_recorded = _record(paths, enabled)
            if reason := downgrade_refusal(enabled):
                raise SystemFailureError(reason)
            if is_recorded:
                with suppress(WatchLaggedError):
                    await watch.take()
            else:
                await clock.sleep(RETRY_SECONDS)


def _record(paths: NodePaths, enabled: Iterable[str]) -> bool:
    try:
        paths.features.add(enabled)
        paths.membership.refresh()
    except SystemFailureError as error:
        log.warning("cannot record the enabled features yet", extra={"reason": error})
        return False
    return True
