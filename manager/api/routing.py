"""The routes of this half of the Engine API, and the read consistency of those about the cluster."""

import random  # noqa: TID251 - only named as a type
from collections.abc import Awaitable, Callable, Iterable
from functools import cache

from aiohttp import web

from common.access.rulings import IS_UP_TO_DATE
from common.events import EventLog
from common.labels.values import ACTIONS
from common.system.clock import Clock
from manager.api.access import Access
from manager.api.events import Events
from manager.api.images import Images
from manager.api.interfaces import LocalEngine, SwarmNode
from manager.api.jobs import Jobs
from manager.api.local_snapshots import LocalSnapshots
from manager.api.logs import Logs
from manager.api.manager_access import takes_stale
from manager.api.monitoring import Monitoring, lazily
from manager.api.network_verify import NetworkVerify
from manager.api.networks import Networks
from manager.api.nodes import Nodes
from manager.api.one_off import OneOffs
from manager.api.problems import Problems
from manager.api.rollouts import Rollouts
from manager.api.secrets_and_configs import CONFIGS, SECRETS, SecretsAndConfigs
from manager.api.services import Services
from manager.api.snapshots import Snapshots
from manager.api.stack_check import StackCheck
from manager.api.stacks import Stacks
from manager.api.swarm import Swarm
from manager.api.system import System
from manager.api.tasks import Tasks
from manager.api.trust import Trust
from manager.api.volumes import Volumes
from manager.security.audit.log import AuditLog

_Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


def routes(
    node: SwarmNode,
    engine: LocalEngine,
    events: EventLog,
    audit: AuditLog,
    clock: Clock,
    rng: random.Random,
) -> list[web.RouteDef]:
    """All routes, without a version prefix, for ``common.engine_api.application``; ``worker.api`` adds its own."""
    system = System(node, engine, events, audit, clock)
    swarm, nodes, tasks = Swarm(node, clock), Nodes(node, clock), Tasks(node)
    logs = Logs(node, clock)
    snapshots, local_snapshots = Snapshots(node, clock), LocalSnapshots(node)
    services = Services(node, engine, clock, rng)
    rollouts = Rollouts(node, clock)
    one_offs = OneOffs(node, engine, clock, rng)
    access = Access(node, clock, rng)
    trust = Trust(node, clock, rng)
    jobs = Jobs(node, clock)
    monitoring = Monitoring(node, engine, clock, rng)
    stacks = Stacks(node, clock, rng)
    volumes = Volumes(node, clock, rng)
    networks = Networks(node, engine, clock, rng)
    secrets, configs = SecretsAndConfigs(node, SECRETS, rng), SecretsAndConfigs(node, CONFIGS, rng)

    async def read_audit(request: web.Request) -> web.StreamResponse:
        from manager.api import audit as handler  # noqa: PLC0415 - only when the log is read

        return await handler.read_audit(request, node, audit, clock)

    @cache
    def overview() -> _Handler:
        from manager.api.overview.handler import Overview  # noqa: PLC0415 - only for a dashboard

        return Overview(node, clock).get

    def backups(name: str) -> _Handler:
        async def handle(request: web.Request) -> web.StreamResponse:
            from manager.api.backups import Backups  # noqa: PLC0415 - only with backups

            handler: _Handler = getattr(Backups(node, clock, rng), name)
            return await handler(request)

        return handle

    def restores(name: str) -> _Handler:
        async def handle(request: web.Request) -> web.StreamResponse:
            from manager.api.restores import Restores  # noqa: PLC0415 - only for a restore

            handler: _Handler = getattr(Restores(node, clock, rng), name)
            return await handler(request)

        return handle

    async def restore_swarm(request: web.Request) -> web.StreamResponse:
        from manager.api.swarm_restore import SwarmRestore  # noqa: PLC0415 - as above

        return await SwarmRestore(node, engine, clock, rng).restore(request)

    return [
        web.get("/_ping", system.ping),
        web.get("/version", system.version),
        web.get("/info", system.info),
        web.get("/events", Events(node, events, clock).stream),
        # this node's membership
        web.post("/swarm/init", swarm.init),
        web.post("/swarm/join", swarm.join),
        web.post("/swarm/leave", swarm.leave),
        web.post("/swarm/unlock", swarm.unlock),
        web.post("/swarmd/addresses", swarm.set_addresses),
        web.post("/swarm/snapshot", snapshots.restore),
        web.post("/swarmd/restores/swarm", restore_swarm),
        web.get("/swarmd/snapshots", local_snapshots.list),
        web.post("/swarmd/snapshots/{id}/rollback", local_snapshots.roll_back),
        # networks, also node-local ones
        web.get("/networks", networks.list),
        web.get("/networks/", networks.list),
        web.post("/networks/create", networks.create),
        web.post("/networks/prune", networks.prune),
        web.get("/networks/{id:.+}", networks.inspect),
        web.delete("/networks/{id:.+}", networks.remove),
        web.post("/networks/{id:.+}/connect", networks.connect),
        web.post("/networks/{id:.+}/disconnect", networks.disconnect),
        web.get("/plugins", system.plugins),
        # brings the state up to date itself, if it has to
        web.post("/services/create", services.create),
        web.get("/swarmd/problems", Problems(node, clock).list),
        web.get("/swarmd/overview", lazily(overview)),
        web.get("/swarmd/reports/metrics", lazily(lambda: monitoring.reports.get_metrics)),
        web.get("/swarmd/reports/usage", lazily(lambda: monitoring.reports.get_usage)),
        web.get("/swarmd/reports/history", lazily(lambda: monitoring.reports.get_history)),
        web.get("/swarmd/audit", read_audit),
        *about_the_cluster(
            node,
            [
                web.get("/swarm", swarm.inspect),
                web.post("/swarm/update", swarm.update),
                web.get("/swarm/unlockkey", swarm.unlock_key),
                web.get("/swarm/snapshot", snapshots.save),
                web.get("/swarmd/networks/verify", NetworkVerify(node, engine, clock).verify),
                web.get("/swarmd/images", Images(node).list),
                # monitoring
                web.get("/swarmd/metrics/targets", lazily(lambda: monitoring.metrics.targets)),
                web.get("/swarmd/metrics/swarm", lazily(lambda: monitoring.metrics.of_swarm)),
                web.get("/swarmd/metrics/nodes/{id}", lazily(lambda: monitoring.metrics.of_node)),
                web.get("/swarmd/usage", lazily(lambda: monitoring.usage.of_nodes)),
                web.get("/swarmd/usage/nodes/{id}", lazily(lambda: monitoring.usage.of_node)),
                web.get("/swarmd/usage/services/{id}", lazily(lambda: monitoring.usage.of_service)),
                web.get("/swarmd/usage/stacks/{name}", lazily(lambda: monitoring.usage.of_stack)),
                web.get("/swarmd/webhook", lazily(lambda: monitoring.webhook.inspect)),
                web.post("/swarmd/webhook", lazily(lambda: monitoring.webhook.update)),
                web.post("/swarmd/webhook/test", lazily(lambda: monitoring.webhook.test)),
                web.delete("/swarmd/webhook", lazily(lambda: monitoring.webhook.remove)),
                # credentials
                web.get("/swarmd/access/port", access.inspect_port),
                web.post("/swarmd/access/port", access.update_port),
                web.get("/swarmd/access/self", access.inspect_own),
                web.get("/swarmd/access/credentials", access.list),
                web.post("/swarmd/access/credentials", access.create),
                web.get("/swarmd/access/credentials/{id}", access.inspect),
                web.post("/swarmd/access/credentials/{id}/renew", access.renew),
                web.delete("/swarmd/access/credentials/{id}", access.revoke),
                web.get("/swarmd/access/trust", trust.list),
                web.post("/swarmd/access/trust", trust.create),
                web.get("/swarmd/access/trust/{id}", trust.inspect),
                web.delete("/swarmd/access/trust/{id}", trust.remove),
                web.post("/swarmd/access/login", trust.login),
                # volumes
                web.get("/swarmd/volumes", volumes.list),
                web.post("/swarmd/volumes/{name}/move", volumes.move),
                web.post("/swarmd/volumes/{name}/use", volumes.use),
                web.get("/swarmd/volume-moves/{id}", volumes.inspect_move),
                web.delete("/swarmd/volume-moves/{id}", volumes.cancel_move),
                web.get("/swarmd/services/{id}/warnings", volumes.warnings),
                # backups
                web.get("/swarmd/backups", backups("list")),
                web.post("/swarmd/backups", backups("start")),
                web.get("/swarmd/backups/config", backups("inspect_config")),
                web.post("/swarmd/backups/config", backups("configure")),
                web.delete("/swarmd/backups/config", backups("disable")),
                web.get("/swarmd/backups/status", backups("status")),
                web.post("/swarmd/backups/check", backups("check")),
                web.post("/swarmd/backups/unlock", backups("unlock")),
                web.get("/swarmd/backups/{id}", backups("inspect")),
                web.post("/swarmd/backups/{id}/cancel", backups("cancel")),
                web.get("/swarmd/restores", restores("list")),
                web.post("/swarmd/restores", restores("create")),
                web.get("/swarmd/restores/{id}", restores("inspect")),
                web.delete("/swarmd/restores/{id}", restores("cancel")),
                web.post("/swarmd/restores/{id}/resume", restores("resume")),
                # nodes
                web.get("/nodes", nodes.list),
                web.get("/nodes/{id}", nodes.inspect),
                web.post("/nodes/{id}/update", nodes.update),
                web.delete("/nodes/{id}", nodes.remove),
                # services
                web.get("/services", services.list),
                web.get("/services/{id}", services.inspect),
                web.post("/services/{id}/update", services.update),
                web.delete("/services/{id}", services.remove),
                web.get("/services/{id}/logs", logs.of_service),
                web.get("/swarmd/services/{id}/revisions", rollouts.revisions),
                web.post("/swarmd/services/{id}/rebalance", rollouts.rebalance),
                web.post(f"/swarmd/services/{{id}}/{{action:{'|'.join(ACTIONS)}}}", rollouts.act),
                # one-off commands
                web.post("/swarmd/services/{id}/run", one_offs.create),
                web.post("/swarmd/services/{id}/run/{action:start|renew}", one_offs.act),
                # jobs
                web.get("/swarmd/services/{id}/runs", jobs.runs),
                web.post("/swarmd/services/{id}/trigger", jobs.trigger),
                web.post("/swarmd/dependencies", jobs.dependencies),
                # stacks
                web.get("/swarmd/stacks/{name}", stacks.inspect),
                web.delete("/swarmd/stacks/{name}", stacks.remove),
                web.post("/swarmd/stacks/{name}/check", StackCheck(node, engine).check),
                web.post("/swarmd/stacks/{name}/deploy", stacks.deploy),
                web.post("/swarmd/stacks/{name}/rollback", stacks.rollback),
                web.get("/swarmd/releases/{id}", stacks.inspect_release),
                web.post("/swarmd/releases/{id}/{action:renew|submit|fail}", stacks.act),
                # tasks
                web.get("/tasks", tasks.list),
                web.get("/tasks/{id}", tasks.inspect),
                web.get("/tasks/{id}/logs", logs.of_task),
                # secrets and configs
                web.get("/secrets", secrets.list),
                web.post("/secrets/create", secrets.create),
                web.get("/secrets/{id}", secrets.inspect),
                web.post("/secrets/{id}/update", secrets.update),
                web.delete("/secrets/{id}", secrets.remove),
                web.get("/configs", configs.list),
                web.post("/configs/create", configs.create),
                web.get("/configs/{id}", configs.inspect),
                web.post("/configs/{id}/update", configs.update),
                web.delete("/configs/{id}", configs.remove),
            ],
        ),
    ]


def about_the_cluster(node: SwarmNode, routes: Iterable[web.RouteDef]) -> list[web.RouteDef]:
    """The routes, each of which first brings this manager's state up to date.

    Changes need that too: a manager that follows must not say "not found" of what another has just created. A GET with
    ``?stale=true``, or the header, reads this manager's state as it is, also without a leader.
    """
    return [
        web.RouteDef(route.method, route.path, _current(node, route.handler), route.kwargs)
        for route in routes
    ]


def _current(node: SwarmNode, handler: _Handler) -> _Handler:
    async def current(request: web.Request) -> web.StreamResponse:
        stale = takes_stale(request)
        if node.manager is not None and not stale and IS_UP_TO_DATE not in request:
            await node.manager.store.up_to_date()
        return await handler(request)

    return current
