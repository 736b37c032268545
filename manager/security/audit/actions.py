"""The audit decision for every route: the name of its action, and when it is recorded."""

import re
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final


class Kind(Enum):
    """When a request is recorded. A refusal always is."""

    QUIET = auto()
    """An ordinary read, a lease renewal or a resize: only if it is refused."""
    TOKENS = auto()
    """A read that shows secrets to ``admin`` only: if that is the caller's role."""
    CHANGE = auto()
    """When it ends."""
    TRANSFER = auto()
    """When it starts and when it ends."""
    SESSION = auto()
    """When it starts, and again only if it fails to start."""
    CHANNEL = auto()
    """A connection whose handler records each operation itself."""


@dataclass(frozen=True, slots=True)
class Action:
    """The first word of ``name`` is the type of the object in the path."""

    name: str
    kind: Kind
    object_parameter: str = ""
    """The query parameter that names the object, if the path does not."""
    details: tuple[str, ...] = ()
    """Query parameters that are recorded. No other is."""


def _rows(kind: Kind, names: dict[str, str]) -> dict[str, Action]:
    return {route: Action(name, kind) for route, name in names.items()}


_ROTATIONS: Final = ("rotateWorkerToken", "rotateManagerToken", "rotateManagerUnlockKey")
ACTIONS: Final = {
    **_rows(Kind.CHANGE, {
        "POST /swarm/init": "swarm init",
        "POST /swarm/join": "swarm join",
        "POST /swarm/leave": "swarm leave",
        "POST /swarm/unlock": "swarm unlock",
        "POST /swarmd/addresses": "swarm set-address",
        "POST /swarm/snapshot": "swarm snapshot restore",
        "POST /swarmd/snapshots/{id}/rollback": "swarm snapshot rollback",
        "GET /swarm/unlockkey": "swarm unlock-key",
        "POST /swarmd/access/port": "api-port update",
        "POST /swarmd/access/credentials": "credential create",
        "POST /swarmd/access/credentials/{id}/renew": "credential renew",
        "DELETE /swarmd/access/credentials/{id}": "credential revoke",
        "POST /swarmd/access/login": "credential login",
        "POST /swarmd/access/trust": "trust-rule create",
        "DELETE /swarmd/access/trust/{id}": "trust-rule remove",
        "POST /swarmd/webhook": "webhook set",
        "POST /swarmd/webhook/test": "webhook test",
        "DELETE /swarmd/webhook": "webhook remove",
        "POST /nodes/{id}/update": "node update",
        "DELETE /nodes/{id}": "node remove",
        "POST /networks/create": "network create",
        "POST /networks/prune": "network prune",
        "POST /networks/{id}/connect": "network connect",
        "POST /networks/{id}/disconnect": "network disconnect",
        "DELETE /networks/{id}": "network remove",
        "POST /services/create": "service create",
        "DELETE /services/{id}": "service remove",
        "POST /swarmd/services/{id}/rebalance": "service rebalance",
        "POST /swarmd/services/{id}/{action}": "service {action}",
        "POST /swarmd/services/{id}/run": "service run",
        "POST /swarmd/services/{id}/run/{action}": "service run {action}",
        "POST /swarmd/services/{id}/trigger": "service trigger",
        "POST /swarmd/stacks/{name}/deploy": "stack deploy",
        "POST /swarmd/stacks/{name}/rollback": "stack rollback",
        "DELETE /swarmd/stacks/{name}": "stack remove",
        "POST /swarmd/releases/{id}/{action}": "release {action}",
        "POST /secrets/create": "secret create",
        "POST /secrets/{id}/update": "secret update",
        "DELETE /secrets/{id}": "secret remove",
        "POST /configs/create": "config create",
        "POST /configs/{id}/update": "config update",
        "DELETE /configs/{id}": "config remove",
        "POST /volumes/create": "volume create",
        "POST /volumes/prune": "volume prune",
        "DELETE /volumes/{name}": "volume remove",
        "POST /swarmd/volumes/{name}/move": "volume move",
        "POST /swarmd/volumes/{name}/use": "volume use",
        "DELETE /swarmd/volume-moves/{id}": "volume-move cancel",
        "POST /swarmd/backups": "backup start",
        "POST /swarmd/backups/config": "backup configure",
        "DELETE /swarmd/backups/config": "backup disable",
        "POST /swarmd/backups/check": "backup check",
        "POST /swarmd/backups/unlock": "backup unlock",
        "POST /swarmd/backups/{id}/cancel": "backup cancel",
        "POST /swarmd/restores": "restore start",
        "POST /swarmd/restores/swarm": "swarm restore",
        "POST /swarmd/restores/{id}/resume": "restore resume",
        "DELETE /swarmd/restores/{id}": "restore cancel",
        "POST /containers/prune": "container prune",
        "POST /containers/{id}/start": "container start",
        "POST /containers/{id}/stop": "container stop",
        "POST /containers/{id}/restart": "container restart",
        "POST /containers/{id}/pause": "container pause",
        "POST /containers/{id}/unpause": "container unpause",
        "POST /containers/{id}/update": "container update",
        "POST /containers/{id}/exec": "container exec",
        "DELETE /containers/{id}": "container remove",
        "POST /images/prune": "image prune",
        "DELETE /images/{name}": "image remove",
        "POST /build/cancel": "build cancel",
        "POST /build/prune": "builder prune",
        "POST /auth": "registry login",
    }),
    "POST /swarm/update": Action("swarm update", Kind.CHANGE, details=_ROTATIONS),
    "POST /services/{id}/update": Action("service update", Kind.CHANGE, details=("rollback",)),
    "POST /containers/create": Action("container create", Kind.CHANGE, "name"),
    "POST /containers/{id}/kill": Action("container kill", Kind.CHANGE, details=("signal",)),
    "POST /containers/{id}/rename": Action("container rename", Kind.CHANGE, details=("name",)),
    "POST /commit": Action("container commit", Kind.CHANGE, "container", ("repo", "tag")),
    "POST /images/{name}/tag": Action("image tag", Kind.CHANGE, details=("repo", "tag")),
    "GET /swarm": Action("swarm inspect", Kind.TOKENS),
    **_rows(Kind.TRANSFER, {
        "GET /swarm/snapshot": "swarm snapshot save",
        "GET /containers/{id}/export": "container export",
        "GET /volumes/{name}/export": "volume export",
        "POST /volumes/{name}/import": "volume import",
        "POST /images/load": "image load",
        "GET /images/{name}/get": "image save",
    }),
    "GET /images/get": Action("image save", Kind.TRANSFER, "names"),
    "POST /build": Action("image build", Kind.TRANSFER, "t"),
    "POST /images/create": Action("image pull", Kind.TRANSFER, "fromImage", ("tag",)),
    "POST /images/{name}/push": Action("image push", Kind.TRANSFER, details=("tag",)),
    "GET /containers/{id}/archive": Action("container copy from", Kind.TRANSFER, details=("path",)),
    "PUT /containers/{id}/archive": Action("container copy to", Kind.TRANSFER, details=("path",)),
    **_rows(Kind.SESSION, {
        "POST /exec/{id}/start": "exec start",
        "POST /containers/{id}/attach": "container attach",
        "GET /containers/{id}/attach/ws": "container attach",
    }),
    "POST /grpc": Action("build connect", Kind.CHANNEL),
    **_rows(Kind.QUIET, {
        "GET /_ping": "system ping",
        "GET /version": "system version",
        "GET /info": "system info",
        "GET /events": "system events",
        "GET /system/df": "system df",
        "GET /plugins": "plugin list",
        "GET /swarmd/problems": "swarm status",
        "GET /swarmd/overview": "swarm overview",
        "GET /swarmd/reports/metrics": "node report",
        "GET /swarmd/reports/usage": "node report",
        "GET /swarmd/reports/history": "node report",
        "GET /swarmd/metrics/targets": "swarm metrics",
        "GET /swarmd/metrics/swarm": "swarm metrics",
        "GET /swarmd/metrics/nodes/{id}": "node metrics",
        "GET /swarmd/webhook": "webhook inspect",
        "GET /swarmd/usage": "node stats",
        "GET /swarmd/usage/nodes/{id}": "node stats",
        "GET /swarmd/usage/services/{id}": "service stats",
        "GET /swarmd/usage/stacks/{name}": "stack stats",
        "GET /swarmd/snapshots": "swarm snapshot list",
        "GET /swarmd/audit": "audit read",
        "GET /swarmd/access/port": "api-port inspect",
        "GET /swarmd/access/self": "credential inspect",
        "GET /swarmd/access/credentials": "credential list",
        "GET /swarmd/access/credentials/{id}": "credential inspect",
        "GET /swarmd/access/trust": "trust-rule list",
        "GET /swarmd/access/trust/{id}": "trust-rule inspect",
        "GET /nodes": "node list",
        "GET /nodes/{id}": "node inspect",
        "GET /networks": "network list",
        "GET /networks/": "network list",
        "GET /networks/{id}": "network inspect",
        "GET /swarmd/networks/verify": "network verify",
        "GET /swarmd/networks/report": "network verify",
        "GET /services": "service list",
        "GET /services/{id}": "service inspect",
        "GET /services/{id}/logs": "service logs",
        "GET /swarmd/services/{id}/warnings": "service inspect",
        "GET /swarmd/services/{id}/revisions": "service history",
        "GET /swarmd/services/{id}/runs": "service runs",
        "POST /swarmd/dependencies": "service dependencies",
        "GET /swarmd/stacks/{name}": "stack history",
        "POST /swarmd/stacks/{name}/check": "stack check",
        "GET /swarmd/releases/{id}": "release inspect",
        "GET /tasks": "task list",
        "GET /tasks/{id}": "task inspect",
        "GET /tasks/{id}/logs": "task logs",
        "GET /secrets": "secret list",
        "GET /secrets/{id}": "secret inspect",
        "GET /configs": "config list",
        "GET /configs/{id}": "config inspect",
        "GET /volumes": "volume list",
        "GET /volumes/{name}": "volume inspect",
        "GET /swarmd/volumes": "volume list",
        "GET /swarmd/volume-moves/{id}": "volume-move inspect",
        "GET /swarmd/backups": "backup list",
        "GET /swarmd/backups/config": "backup status",
        "GET /swarmd/backups/status": "backup status",
        "GET /swarmd/backups/{id}": "backup inspect",
        "GET /swarmd/restores": "restore list",
        "GET /swarmd/restores/{id}": "restore inspect",
        "GET /containers/json": "container list",
        "GET /containers/{id}/json": "container inspect",
        "GET /containers/{id}/logs": "container logs",
        "GET /containers/{id}/top": "container top",
        "GET /containers/{id}/stats": "container stats",
        "GET /containers/{id}/changes": "container diff",
        "HEAD /containers/{id}/archive": "container stat",
        "POST /containers/{id}/wait": "container wait",
        "POST /containers/{id}/resize": "container resize",
        "GET /exec/{id}/json": "exec inspect",
        "POST /exec/{id}/resize": "exec resize",
        "GET /images/json": "image list",
        "GET /images/search": "image search",
        "GET /images/{name}/json": "image inspect",
        "GET /images/{name}/history": "image history",
        "GET /distribution/{name}/json": "image inspect",
        "GET /swarmd/images": "image list",
        "POST /build/session": "build session",
        "POST /session": "build session",
    }),
}  # fmt: skip
"""By ``route_key``. ``{action}`` is the part of the path with that name."""
IMPORT: Final = Action("image import", Kind.TRANSFER, "repo", ("tag",))
"""``POST /images/create`` without ``fromImage``."""
UNKNOWN_ROUTE: Final = Action("unknown request", Kind.QUIET)


def route_key(method: str, path: str) -> str:
    """The method and the path of a route's definition, without the patterns of its variables."""
    return f"{method} " + re.sub(r":[^}]*\}", "}", path)


def action_of(method: str, path: str) -> Action:
    """The decision for a route. One without a row is recorded as a change."""
    key = route_key(method, path)
    fallback = ACTIONS.get(route_key("GET", path)) if method == "HEAD" else None
    return ACTIONS.get(key) or fallback or Action(key, Kind.CHANGE)
