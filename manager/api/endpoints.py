"""The routing table of the swarm's half of the Engine API.

A route that ``deploy`` may call reads through ``state_of`` and writes through ``ClientStore``, which confine it to its
stacks. One that ``view`` may call redacts its response (``render.redaction``).
"""

import random  # noqa: TID251 - only named as a type
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from aiohttp import web
from aiohttp.typedefs import Handler

from common.access.audit import Action, Kind, change, quiet, transfer
from common.access.caller import Caller, needs_admin
from common.access.rulings import ADMIN_ONLY, ANY_ROLE, IS_UP_TO_DATE, Ruling
from common.engine_api.routes import CURRENT, LOCAL, Route, lazily
from common.events import EventLog
from common.ids import id_source
from common.labels.values import ACTIONS
from common.system.clock import Clock
from common.system.lazy_import import LazyPackage
from manager.api.events import Events
from manager.api.interfaces import LocalEngine, SwarmNode
from manager.api.manager_access import takes_stale
from manager.api.monitoring import Monitoring
from manager.api.system import System
from manager.security.audit.log import AuditLog

if TYPE_CHECKING:
    import manager.api.access
    import manager.api.audit
    import manager.api.backups
    import manager.api.histories
    import manager.api.images
    import manager.api.jobs
    import manager.api.local_snapshots
    import manager.api.logs
    import manager.api.network_verify
    import manager.api.networks
    import manager.api.nodes
    import manager.api.one_off
    import manager.api.operations
    import manager.api.overview.handler
    import manager.api.problems
    import manager.api.recoveries
    import manager.api.restores
    import manager.api.rollouts
    import manager.api.routes_certificates
    import manager.api.routes_list
    import manager.api.routes_settings
    import manager.api.secrets_and_configs
    import manager.api.services
    import manager.api.snapshots
    import manager.api.stack_check
    import manager.api.stacks
    import manager.api.swarm
    import manager.api.swarm_restore
    import manager.api.tasks
    import manager.api.trust
    import manager.api.volumes
    import manager.api.webhook
    from common.model.config import Config
    from common.model.secret import Secret
    from manager.api.secrets_and_configs import SecretsAndConfigs
else:
    manager = LazyPackage("manager")


async def _own_stack(request: web.Request, caller: Caller) -> None:
    name = request.match_info["name"]
    if name not in caller.rights.stacks:
        raise needs_admin(caller, f"the stack {name[:100]}")


VIEW: Final = Ruling(view=True)
DEPLOY: Final = Ruling(deploy=True)
OWN_STACK: Final = Ruling(deploy=_own_stack)
VIEW_OR_OWN_STACK: Final = Ruling(view=True, deploy=_own_stack)
ANONYMOUS: Final = Ruling(view=True, deploy=True, anonymous=True)
_ACTIONS: Final = "|".join(ACTIONS)
_ROTATIONS: Final = ("rotateWorkerToken", "rotateManagerToken", "rotateManagerUnlockKey")


def routes(
    node: SwarmNode,
    engine: LocalEngine,
    events: EventLog,
    audit: AuditLog,
    clock: Clock,
    rng: random.Random,
) -> list[Route]:
    """All routes, without a version prefix, for ``common.engine_api.application``; ``worker.api`` adds its own."""
    system, event_stream = System(node, engine, events, audit, clock), Events(node, events, clock)
    monitoring = Monitoring(node, engine, clock)
    reports = lazily(lambda: monitoring.reports)
    metrics = lazily(lambda: monitoring.metrics)
    usage = lazily(lambda: monitoring.usage)
    swarm = lazily(lambda: manager.api.swarm.Swarm(node, clock))
    nodes = lazily(lambda: manager.api.nodes.Nodes(node, clock))
    tasks = lazily(lambda: manager.api.tasks.Tasks(node, clock))
    services = lazily(lambda: manager.api.services.Services(node, engine, clock, rng))
    logs = lazily(lambda: manager.api.logs.Logs(node, clock))
    problems = lazily(lambda: manager.api.problems.Problems(node, clock))
    images = lazily(lambda: manager.api.images.Images(node))
    snapshots = lazily(lambda: manager.api.snapshots.Snapshots(node, clock))
    local_snapshots = lazily(lambda: manager.api.local_snapshots.LocalSnapshots(node))
    one_offs = lazily(lambda: manager.api.one_off.OneOffs(node, engine, clock, rng))
    rollouts = lazily(lambda: manager.api.rollouts.Rollouts(node, clock))
    jobs = lazily(lambda: manager.api.jobs.Jobs(node, clock))
    access = lazily(lambda: manager.api.access.Access(node, clock, rng))
    trust = lazily(lambda: manager.api.trust.Trust(node, clock, rng))
    stacks = lazily(lambda: manager.api.stacks.Stacks(node, clock, rng))
    stack_check = lazily(lambda: manager.api.stack_check.StackCheck(node, engine))
    volumes = lazily(lambda: manager.api.volumes.Volumes(node, clock, rng))
    networks = lazily(lambda: manager.api.networks.Networks(node, engine, clock, rng))
    network_verify = lazily(lambda: manager.api.network_verify.NetworkVerify(node, engine, clock))
    webhook = lazily(lambda: manager.api.webhook.Webhooks(node, clock, id_source(rng)))
    audit_reader = lazily(lambda: manager.api.audit.AuditReader(node, audit, clock))
    overview = lazily(lambda: manager.api.overview.handler.Overview(node, clock))
    operations = lazily(lambda: manager.api.operations.Operations(node, clock))
    backups = lazily(lambda: manager.api.backups.Backups(node, clock, rng))
    restores = lazily(lambda: manager.api.restores.Restores(node, clock, rng))
    recoveries = lazily(
        lambda: manager.api.recoveries.Recoveries(node, monitoring.node_reports, clock, rng)
    )
    histories = lazily(lambda: manager.api.histories.Histories(node))
    route_list = lazily(lambda: manager.api.routes_list.RouteList(node))
    route_settings = lazily(lambda: manager.api.routes_settings.RouteSettings(node))
    certificates = lazily(lambda: manager.api.routes_certificates.RouteCertificates(node, clock))
    swarm_restore = lazily(lambda: manager.api.swarm_restore.SwarmRestore(node, engine, clock, rng))

    @lazily
    def secrets() -> "SecretsAndConfigs[Secret]":
        module = manager.api.secrets_and_configs
        return module.SecretsAndConfigs(node, module.SECRETS, rng)

    @lazily
    def configs() -> "SecretsAndConfigs[Config]":
        module = manager.api.secrets_and_configs
        return module.SecretsAndConfigs(node, module.CONFIGS, rng)

    table = [
        Route("GET /_ping", system.ping, ANY_ROLE, quiet("system ping"), LOCAL),
        Route("GET /version", system.version, ANY_ROLE, quiet("system version"), LOCAL),
        Route("GET /info", system.info, ANY_ROLE, quiet("system info"), LOCAL),
        Route("GET /events", event_stream.stream, ANY_ROLE, quiet("system events"), LOCAL),
        # this node's membership
        Route("POST /swarm/init", swarm.init, ADMIN_ONLY, change("swarm init"), LOCAL),
        Route("POST /swarm/join", swarm.join, ADMIN_ONLY, change("swarm join"), LOCAL),
        Route("POST /swarm/leave", swarm.leave, ADMIN_ONLY, change("swarm leave"), LOCAL),
        Route("POST /swarm/unlock", swarm.unlock, ADMIN_ONLY, change("swarm unlock"), LOCAL),
        Route("POST /swarmd/addresses", swarm.set_addresses, ADMIN_ONLY, change("swarm set-address"), LOCAL),
        Route("POST /swarm/snapshot", snapshots.restore, ADMIN_ONLY, change("swarm snapshot restore"), LOCAL),
        Route("POST /swarmd/restores/swarm", swarm_restore.restore, ADMIN_ONLY, change("swarm restore"), LOCAL),
        Route("GET /swarmd/snapshots", local_snapshots.list, ADMIN_ONLY, quiet("swarm snapshot list"), LOCAL),
        Route("POST /swarmd/snapshots/{id}/rollback", local_snapshots.roll_back,
              ADMIN_ONLY, change("swarm snapshot rollback"), LOCAL),
        # networks, also node-local ones
        Route("GET /networks", networks.list, ANY_ROLE, quiet("network list"), LOCAL),
        Route("GET /networks/", networks.list, ANY_ROLE, quiet("network list"), LOCAL),
        Route("POST /networks/create", networks.create, DEPLOY, change("network create"), LOCAL),
        Route("POST /networks/prune", networks.prune, ADMIN_ONLY, change("network prune"), LOCAL),
        Route("GET /networks/{id:.+}", networks.inspect, ANY_ROLE, quiet("network inspect"), LOCAL),
        Route("DELETE /networks/{id:.+}", networks.remove, DEPLOY, change("network remove"), LOCAL),
        Route("POST /networks/{id:.+}/connect", networks.connect, ADMIN_ONLY, change("network connect"), LOCAL),
        Route("POST /networks/{id:.+}/disconnect", networks.disconnect,
              ADMIN_ONLY, change("network disconnect"), LOCAL),
        Route("GET /plugins", system.plugins, ANY_ROLE, quiet("plugin list"), LOCAL),
        # brings the state up to date itself, if it has to
        Route("POST /services/create", services.create, DEPLOY, change("service create"), LOCAL),
        # diagnostics, which must work without a leader
        Route("GET /swarmd/problems", problems.list, ANY_ROLE, quiet("swarm status"), LOCAL),
        Route("GET /swarmd/overview", overview.get, ANY_ROLE, quiet("swarm overview"), LOCAL),
        Route("GET /swarmd/reports/metrics", reports.get_metrics, ADMIN_ONLY, quiet("node report"), LOCAL),
        Route("GET /swarmd/reports/usage", reports.get_usage, ADMIN_ONLY, quiet("node report"), LOCAL),
        Route("GET /swarmd/reports/history", reports.get_history, ADMIN_ONLY, quiet("node report"), LOCAL),
        Route("GET /swarmd/audit", audit_reader.read, ADMIN_ONLY, quiet("audit read"), LOCAL),
        # the swarm
        Route("GET /swarm", swarm.inspect, ANY_ROLE, Action("swarm inspect", Kind.TOKENS), CURRENT),
        Route("POST /swarm/update", swarm.update, ADMIN_ONLY, change("swarm update", details=_ROTATIONS), CURRENT),
        Route("GET /swarm/unlockkey", swarm.unlock_key, ADMIN_ONLY, change("swarm unlock-key"), CURRENT),
        Route("GET /swarm/snapshot", snapshots.save, ADMIN_ONLY, transfer("swarm snapshot save"), CURRENT),
        Route("GET /swarmd/networks/verify", network_verify.verify, VIEW, quiet("network verify"), CURRENT),
        Route("GET /swarmd/images", images.list, ANY_ROLE, quiet("image list"), CURRENT),
        Route("GET /swarmd/operations/{kind}/{id}", operations.get, ANY_ROLE, quiet("operation status"), CURRENT),
        # monitoring
        Route("GET /swarmd/metrics/targets", metrics.targets, VIEW, quiet("swarm metrics"), CURRENT),
        Route("GET /swarmd/metrics/swarm", metrics.of_swarm, VIEW, quiet("swarm metrics"), CURRENT),
        Route("GET /swarmd/metrics/nodes/{id}", metrics.of_node, VIEW, quiet("node metrics"), CURRENT),
        Route("GET /swarmd/usage", usage.of_nodes, ANY_ROLE, quiet("node stats"), CURRENT),
        Route("GET /swarmd/usage/nodes/{id}", usage.of_node, ANY_ROLE, quiet("node stats"), CURRENT),
        Route("GET /swarmd/usage/services/{id}", usage.of_service, ANY_ROLE, quiet("service stats"), CURRENT),
        Route("GET /swarmd/usage/stacks/{name}", usage.of_stack, VIEW_OR_OWN_STACK, quiet("stack stats"), CURRENT),
        Route("GET /swarmd/webhook", webhook.inspect, ADMIN_ONLY, quiet("webhook inspect"), CURRENT),
        Route("POST /swarmd/webhook", webhook.update, ADMIN_ONLY, change("webhook set"), CURRENT),
        Route("POST /swarmd/webhook/test", webhook.test, ADMIN_ONLY, change("webhook test"), CURRENT),
        Route("DELETE /swarmd/webhook", webhook.remove, ADMIN_ONLY, change("webhook remove"), CURRENT),
        # credentials
        Route("GET /swarmd/access/port", access.inspect_port, ADMIN_ONLY, quiet("api-port inspect"), CURRENT),
        Route("POST /swarmd/access/port", access.update_port, ADMIN_ONLY, change("api-port update"), CURRENT),
        Route("GET /swarmd/access/self", access.inspect_own, ANY_ROLE, quiet("credential inspect"), CURRENT),
        Route("GET /swarmd/access/credentials", access.list, ADMIN_ONLY, quiet("credential list"), CURRENT),
        Route("POST /swarmd/access/credentials", access.create, ADMIN_ONLY, change("credential create"), CURRENT),
        Route("GET /swarmd/access/credentials/{id}", access.inspect, ADMIN_ONLY, quiet("credential inspect"), CURRENT),
        Route("POST /swarmd/access/credentials/{id}/renew", access.renew,
              ADMIN_ONLY, change("credential renew"), CURRENT),
        Route("DELETE /swarmd/access/credentials/{id}", access.revoke,
              ADMIN_ONLY, change("credential revoke"), CURRENT),
        Route("GET /swarmd/access/trust", trust.list, ADMIN_ONLY, quiet("trust-rule list"), CURRENT),
        Route("POST /swarmd/access/trust", trust.create, ADMIN_ONLY, change("trust-rule create"), CURRENT),
        Route("GET /swarmd/access/trust/{id}", trust.inspect, ADMIN_ONLY, quiet("trust-rule inspect"), CURRENT),
        Route("DELETE /swarmd/access/trust/{id}", trust.remove, ADMIN_ONLY, change("trust-rule remove"), CURRENT),
        Route("POST /swarmd/access/login", trust.login, ANONYMOUS, change("credential login"), CURRENT),
        # HTTPS routes
        Route("GET /swarmd/routes", route_list.list, ANY_ROLE, quiet("route list"), CURRENT),
        Route("GET /swarmd/routes/settings", route_settings.inspect, VIEW, quiet("route-settings inspect"), CURRENT),
        Route("POST /swarmd/routes/settings", route_settings.update,
              ADMIN_ONLY, change("route-settings update"), CURRENT),
        Route("GET /swarmd/routes/ca", certificates.local_ca, ANY_ROLE, quiet("route ca"), CURRENT),
        Route("POST /swarmd/routes/hosts/{name}/retry", certificates.retry, ADMIN_ONLY, change("route retry"), CURRENT),
        Route("GET /swarmd/routes/certificates", certificates.list, VIEW, quiet("certificate list"), CURRENT),
        Route("POST /swarmd/routes/certificates/{name}", certificates.add,
              ADMIN_ONLY, change("certificate add"), CURRENT),
        Route("DELETE /swarmd/routes/certificates/{name}", certificates.remove,
              ADMIN_ONLY, change("certificate remove"), CURRENT),
        # volumes
        Route("GET /swarmd/volumes", volumes.list, ANY_ROLE, quiet("volume list"), CURRENT),
        Route("POST /swarmd/volumes/{name}/move", volumes.move, DEPLOY, change("volume move"), CURRENT),
        Route("POST /swarmd/volumes/{name}/use", volumes.use, DEPLOY, change("volume use"), CURRENT),
        Route("GET /swarmd/volumes/{name}/histories", histories.list, VIEW, quiet("volume history"), CURRENT),
        Route("POST /swarmd/volumes/{name}/forget", histories.forget, ADMIN_ONLY, change("volume forget"), CURRENT),
        Route("POST /swarmd/nodes/{id}/recover", recoveries.recover, ADMIN_ONLY, change("node recover"), CURRENT),
        Route("GET /swarmd/volume-moves/{id}", volumes.inspect_move, ANY_ROLE, quiet("volume-move inspect"), CURRENT),
        Route("DELETE /swarmd/volume-moves/{id}", volumes.cancel_move, DEPLOY, change("volume-move cancel"), CURRENT),
        Route("GET /swarmd/services/{id}/warnings", volumes.warnings, ANY_ROLE, quiet("service inspect"), CURRENT),
        # backups
        Route("GET /swarmd/backups", backups.list, VIEW, quiet("backup list"), CURRENT),
        Route("POST /swarmd/backups", backups.start, ADMIN_ONLY, change("backup start"), CURRENT),
        Route("GET /swarmd/backups/config", backups.inspect_config, VIEW, quiet("backup status"), CURRENT),
        Route("POST /swarmd/backups/config", backups.configure, ADMIN_ONLY, change("backup configure"), CURRENT),
        Route("DELETE /swarmd/backups/config", backups.disable, ADMIN_ONLY, change("backup disable"), CURRENT),
        Route("GET /swarmd/backups/status", backups.status, VIEW, quiet("backup status"), CURRENT),
        Route("POST /swarmd/backups/check", backups.check, ADMIN_ONLY, change("backup check"), CURRENT),
        Route("POST /swarmd/backups/unlock", backups.unlock, ADMIN_ONLY, change("backup unlock"), CURRENT),
        Route("GET /swarmd/backups/{id}", backups.inspect, VIEW, quiet("backup inspect"), CURRENT),
        Route("POST /swarmd/backups/{id}/cancel", backups.cancel, ADMIN_ONLY, change("backup cancel"), CURRENT),
        Route("GET /swarmd/restores", restores.list, VIEW, quiet("restore list"), CURRENT),
        Route("POST /swarmd/restores", restores.create, ADMIN_ONLY, change("restore start"), CURRENT),
        Route("GET /swarmd/restores/{id}", restores.inspect, VIEW, quiet("restore inspect"), CURRENT),
        Route("DELETE /swarmd/restores/{id}", restores.cancel, ADMIN_ONLY, change("restore cancel"), CURRENT),
        Route("POST /swarmd/restores/{id}/resume", restores.resume, ADMIN_ONLY, change("restore resume"), CURRENT),
        # nodes
        Route("GET /nodes", nodes.list, ANY_ROLE, quiet("node list"), CURRENT),
        Route("GET /nodes/{id}", nodes.inspect, ANY_ROLE, quiet("node inspect"), CURRENT),
        Route("POST /nodes/{id}/update", nodes.update, ADMIN_ONLY, change("node update"), CURRENT),
        Route("DELETE /nodes/{id}", nodes.remove, ADMIN_ONLY, change("node remove"), CURRENT),
        # services
        Route("GET /services", services.list, ANY_ROLE, quiet("service list"), CURRENT),
        Route("GET /services/{id}", services.inspect, ANY_ROLE, quiet("service inspect"), CURRENT),
        Route("POST /services/{id}/update", services.update,
              DEPLOY, change("service update", details=("rollback",)), CURRENT),
        Route("DELETE /services/{id}", services.remove, DEPLOY, change("service remove"), CURRENT),
        Route("GET /services/{id}/logs", logs.of_service, ANY_ROLE, quiet("service logs"), CURRENT),
        Route("GET /swarmd/services/{id}/failures", tasks.failures, ANY_ROLE, quiet("service logs"), CURRENT),
        Route("GET /swarmd/services/{id}/revisions", rollouts.revisions, ANY_ROLE, quiet("service history"), CURRENT),
        Route("POST /swarmd/services/{id}/rebalance", rollouts.rebalance, DEPLOY, change("service rebalance"), CURRENT),
        Route(f"POST /swarmd/services/{{id}}/{{action:{_ACTIONS}}}", rollouts.act,
              DEPLOY, change("service {action}"), CURRENT),
        # one-off commands
        Route("POST /swarmd/services/{id}/run", one_offs.create, DEPLOY, change("service run"), CURRENT),
        Route("POST /swarmd/services/{id}/run/{action:start|renew}", one_offs.act,
              DEPLOY, change("service run {action}"), CURRENT),
        # jobs
        Route("GET /swarmd/services/{id}/runs", jobs.runs, ANY_ROLE, quiet("service runs"), CURRENT),
        Route("POST /swarmd/services/{id}/trigger", jobs.trigger, DEPLOY, change("service trigger"), CURRENT),
        Route("POST /swarmd/dependencies", jobs.dependencies, ANY_ROLE, quiet("service dependencies"), CURRENT),
        # stacks
        Route("GET /swarmd/stacks/{name}", stacks.inspect, VIEW_OR_OWN_STACK, quiet("stack history"), CURRENT),
        Route("DELETE /swarmd/stacks/{name}", stacks.remove, OWN_STACK, change("stack remove"), CURRENT),
        Route("POST /swarmd/stacks/{name}/check", stack_check.check, OWN_STACK, quiet("stack check"), CURRENT),
        Route("POST /swarmd/stacks/{name}/deploy", stacks.deploy, OWN_STACK, change("stack deploy"), CURRENT),
        Route("POST /swarmd/stacks/{name}/promote", stacks.promote, OWN_STACK, change("stack promote"), CURRENT),
        Route("POST /swarmd/stacks/{name}/rollback", stacks.rollback, OWN_STACK, change("stack rollback"), CURRENT),
        Route("GET /swarmd/releases/{id}", stacks.inspect_release, ANY_ROLE, quiet("release inspect"), CURRENT),
        Route("POST /swarmd/releases/{id}/{action:renew|submit|fail}", stacks.act,
              DEPLOY, change("release {action}"), CURRENT),
        # tasks
        Route("GET /tasks", tasks.list, ANY_ROLE, quiet("task list"), CURRENT),
        Route("GET /tasks/{id}", tasks.inspect, ANY_ROLE, quiet("task inspect"), CURRENT),
        Route("GET /tasks/{id}/logs", logs.of_task, ANY_ROLE, quiet("task logs"), CURRENT),
        # secrets and configs
        Route("GET /secrets", secrets.list, ANY_ROLE, quiet("secret list"), CURRENT),
        Route("POST /secrets/create", secrets.create, DEPLOY, change("secret create"), CURRENT),
        Route("GET /secrets/{id}", secrets.inspect, ANY_ROLE, quiet("secret inspect"), CURRENT),
        Route("POST /secrets/{id}/update", secrets.update, DEPLOY, change("secret update"), CURRENT),
        Route("DELETE /secrets/{id}", secrets.remove, DEPLOY, change("secret remove"), CURRENT),
        Route("GET /configs", configs.list, ANY_ROLE, quiet("config list"), CURRENT),
        Route("POST /configs/create", configs.create, DEPLOY, change("config create"), CURRENT),
        Route("GET /configs/{id}", configs.inspect, ANY_ROLE, quiet("config inspect"), CURRENT),
        Route("POST /configs/{id}/update", configs.update, DEPLOY, change("config update"), CURRENT),
        Route("DELETE /configs/{id}", configs.remove, DEPLOY, change("config remove"), CURRENT),
    ]  # fmt: skip
    return [replace(row, handler=_with_consistency(node, row), allow_head=True) for row in table]


def _with_consistency(node: SwarmNode, route: Route) -> Handler:
    """The route's handler; for ``CURRENT``, it first brings this manager's state up to date.

    Changes need that too: a manager that follows must not say "not found" of what another has just created. A GET with
    ``?stale=true``, or the header, reads this manager's state as it is, also without a leader.
    """
    handler = route.handler

    async def current(request: web.Request) -> web.StreamResponse:
        stale = takes_stale(request)
        if node.manager is not None and not stale and IS_UP_TO_DATE not in request:
            await node.manager.store.up_to_date()
        return await handler(request)

    return current if route.consistency is CURRENT else handler
