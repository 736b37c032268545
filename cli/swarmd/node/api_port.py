"""Runs a manager's API port while the cluster's settings ask for it; until then nothing of it is loaded."""

import asyncio
from contextlib import suppress
from typing import Never

from cli.swarmd.local_api import LocalApi, api_runner
from cli.swarmd.node.state_directory import Membership
from common.model.cluster import Cluster
from common.system.clock import Clock
from manager.node import Manager
from manager.store.watch import WatchLaggedError


async def follow_api_port(
    manager: Manager, membership: Membership, api: LocalApi, clock: Clock
) -> Never:
    """Runs until cancelled."""
    while True:
        async with manager.store.watch(Cluster) as watch:
            while not _is_needed(manager.store.state.cluster(), membership.node_id):
                with suppress(WatchLaggedError):
                    await watch.take()
        await _serve(manager, membership, api, clock)


def _is_needed(cluster: Cluster | None, node_id: str) -> bool:
    """A report from before the port was closed has to be withdrawn, too."""
    return cluster is not None and bool(cluster.api.port or node_id in cluster.api_listeners)


async def _serve(manager: Manager, membership: Membership, api: LocalApi, clock: Clock) -> None:
    from manager.security.access.gate import Gate  # noqa: PLC0415 - only with an open port
    from manager.security.access.port import ApiPort, ManagerHost  # noqa: PLC0415

    applications = await asyncio.shield(api.applications)
    host = ManagerHost(
        node_id=membership.node_id, listen_host=membership.listen_host, address=membership.address
    )
    gate = Gate(manager.store, lambda: manager.leads, host.node_id, clock)
    runner = api_runner(applications.for_api_port(gate))
    await runner.setup()
    async with asyncio.TaskGroup() as group:
        checking = group.create_task(gate.run())
        try:
            await ApiPort(manager.store, host, gate, runner.running_server, clock).run()
        finally:
            await runner.cleanup()
            checking.cancel()
