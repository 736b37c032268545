"""Which role may call each route of this half of the API.

A route that ``deploy`` may call reads through ``state_of`` and writes through ``ClientStore``, which confine it to its
stacks. One that ``view`` may call redacts its response (``render.redaction``).
"""

from typing import Final

from aiohttp import web

from common.access.caller import Caller, needs_admin
from common.access.rulings import ADMIN_ONLY, ANY_ROLE, Ruling, Rulings
from common.labels.values import ACTIONS
from manager.api.interfaces import LocalEngine, SwarmNode


async def _own_stack(request: web.Request, caller: Caller) -> None:
    name = request.match_info["name"]
    if name not in caller.rights.stacks:
        raise needs_admin(caller, f"the stack {name[:100]}")


_DEPLOY: Final = Ruling(deploy=True)
_VIEW: Final = Ruling(view=True)
_OWN_STACK: Final = Ruling(deploy=_own_stack)
_RULINGS: Final[Rulings] = {
    ("GET", "/_ping"): ANY_ROLE,
    ("GET", "/version"): ANY_ROLE,
    ("GET", "/info"): ANY_ROLE,
    ("GET", "/events"): ANY_ROLE,
    ("GET", "/plugins"): ANY_ROLE,
    ("GET", "/swarmd/problems"): ANY_ROLE,
    ("GET", "/swarmd/overview"): ANY_ROLE,
    ("GET", "/swarmd/images"): ANY_ROLE,
    # monitoring
    ("GET", "/swarmd/reports/metrics"): ADMIN_ONLY,
    ("GET", "/swarmd/reports/usage"): ADMIN_ONLY,
    ("GET", "/swarmd/reports/history"): ADMIN_ONLY,
    ("GET", "/swarmd/metrics/targets"): _VIEW,
    ("GET", "/swarmd/metrics/swarm"): _VIEW,
    ("GET", "/swarmd/metrics/nodes/{id}"): _VIEW,
    ("GET", "/swarmd/usage"): ANY_ROLE,
    ("GET", "/swarmd/usage/nodes/{id}"): ANY_ROLE,
    ("GET", "/swarmd/usage/services/{id}"): ANY_ROLE,
    ("GET", "/swarmd/usage/stacks/{name}"): Ruling(view=True, deploy=_own_stack),
    ("GET", "/swarmd/webhook"): ADMIN_ONLY,
    ("POST", "/swarmd/webhook"): ADMIN_ONLY,
    ("POST", "/swarmd/webhook/test"): ADMIN_ONLY,
    ("DELETE", "/swarmd/webhook"): ADMIN_ONLY,
    # the swarm
    ("GET", "/swarm"): ANY_ROLE,
    ("POST", "/swarm/init"): ADMIN_ONLY,
    ("POST", "/swarm/join"): ADMIN_ONLY,
    ("POST", "/swarm/leave"): ADMIN_ONLY,
    ("POST", "/swarm/update"): ADMIN_ONLY,
    ("POST", "/swarm/unlock"): ADMIN_ONLY,
    ("POST", "/swarmd/addresses"): ADMIN_ONLY,
    ("GET", "/swarm/unlockkey"): ADMIN_ONLY,
    ("GET", "/swarm/snapshot"): ADMIN_ONLY,
    ("POST", "/swarm/snapshot"): ADMIN_ONLY,
    ("GET", "/swarmd/snapshots"): ADMIN_ONLY,
    ("POST", "/swarmd/snapshots/{id}/rollback"): ADMIN_ONLY,
    # credentials
    ("GET", "/swarmd/audit"): ADMIN_ONLY,
    ("GET", "/swarmd/access/self"): ANY_ROLE,
    ("GET", "/swarmd/access/port"): ADMIN_ONLY,
    ("POST", "/swarmd/access/port"): ADMIN_ONLY,
    ("GET", "/swarmd/access/credentials"): ADMIN_ONLY,
    ("POST", "/swarmd/access/credentials"): ADMIN_ONLY,
    ("GET", "/swarmd/access/credentials/{id}"): ADMIN_ONLY,
    ("POST", "/swarmd/access/credentials/{id}/renew"): ADMIN_ONLY,
    ("DELETE", "/swarmd/access/credentials/{id}"): ADMIN_ONLY,
    ("GET", "/swarmd/access/trust"): ADMIN_ONLY,
    ("POST", "/swarmd/access/trust"): ADMIN_ONLY,
    ("GET", "/swarmd/access/trust/{id}"): ADMIN_ONLY,
    ("DELETE", "/swarmd/access/trust/{id}"): ADMIN_ONLY,
    ("POST", "/swarmd/access/login"): Ruling(view=True, deploy=True, anonymous=True),
    # nodes
    ("GET", "/nodes"): ANY_ROLE,
    ("GET", "/nodes/{id}"): ANY_ROLE,
    ("POST", "/nodes/{id}/update"): ADMIN_ONLY,
    ("DELETE", "/nodes/{id}"): ADMIN_ONLY,
    # networks
    ("GET", "/networks"): ANY_ROLE,
    ("GET", "/networks/"): ANY_ROLE,
    ("GET", "/networks/{id:.+}"): ANY_ROLE,
    ("POST", "/networks/create"): _DEPLOY,
    ("DELETE", "/networks/{id:.+}"): _DEPLOY,
    ("POST", "/networks/prune"): ADMIN_ONLY,
    ("POST", "/networks/{id:.+}/connect"): ADMIN_ONLY,
    ("POST", "/networks/{id:.+}/disconnect"): ADMIN_ONLY,
    ("GET", "/swarmd/networks/verify"): _VIEW,
    # volumes
    ("GET", "/swarmd/volumes"): ANY_ROLE,
    ("POST", "/swarmd/volumes/{name}/move"): _DEPLOY,
    ("POST", "/swarmd/volumes/{name}/use"): _DEPLOY,
    ("GET", "/swarmd/volume-moves/{id}"): ANY_ROLE,
    ("DELETE", "/swarmd/volume-moves/{id}"): _DEPLOY,
    # backups
    ("GET", "/swarmd/backups"): _VIEW,
    ("POST", "/swarmd/backups"): ADMIN_ONLY,
    ("GET", "/swarmd/backups/config"): _VIEW,
    ("POST", "/swarmd/backups/config"): ADMIN_ONLY,
    ("DELETE", "/swarmd/backups/config"): ADMIN_ONLY,
    ("GET", "/swarmd/backups/status"): _VIEW,
    ("POST", "/swarmd/backups/check"): ADMIN_ONLY,
    ("POST", "/swarmd/backups/unlock"): ADMIN_ONLY,
    ("GET", "/swarmd/backups/{id}"): _VIEW,
    ("POST", "/swarmd/backups/{id}/cancel"): ADMIN_ONLY,
    ("GET", "/swarmd/restores"): _VIEW,
    ("POST", "/swarmd/restores"): ADMIN_ONLY,
    ("POST", "/swarmd/restores/swarm"): ADMIN_ONLY,
    ("GET", "/swarmd/restores/{id}"): _VIEW,
    ("DELETE", "/swarmd/restores/{id}"): ADMIN_ONLY,
    ("POST", "/swarmd/restores/{id}/resume"): ADMIN_ONLY,
    # services
    ("GET", "/services"): ANY_ROLE,
    ("POST", "/services/create"): _DEPLOY,
    ("GET", "/services/{id}"): ANY_ROLE,
    ("POST", "/services/{id}/update"): _DEPLOY,
    ("DELETE", "/services/{id}"): _DEPLOY,
    ("GET", "/services/{id}/logs"): ANY_ROLE,
    ("GET", "/swarmd/services/{id}/warnings"): ANY_ROLE,
    ("GET", "/swarmd/services/{id}/revisions"): ANY_ROLE,
    ("POST", "/swarmd/services/{id}/rebalance"): _DEPLOY,
    ("POST", f"/swarmd/services/{{id}}/{{action:{'|'.join(ACTIONS)}}}"): _DEPLOY,
    ("POST", "/swarmd/services/{id}/run"): _DEPLOY,
    ("POST", "/swarmd/services/{id}/run/{action:start|renew}"): _DEPLOY,
    ("GET", "/swarmd/services/{id}/runs"): ANY_ROLE,
    ("POST", "/swarmd/services/{id}/trigger"): _DEPLOY,
    ("POST", "/swarmd/dependencies"): ANY_ROLE,
    # stacks
    ("GET", "/swarmd/stacks/{name}"): Ruling(view=True, deploy=_own_stack),
    ("DELETE", "/swarmd/stacks/{name}"): _OWN_STACK,
    ("POST", "/swarmd/stacks/{name}/check"): _OWN_STACK,
    ("POST", "/swarmd/stacks/{name}/deploy"): _OWN_STACK,
    ("POST", "/swarmd/stacks/{name}/rollback"): _OWN_STACK,
    ("GET", "/swarmd/releases/{id}"): ANY_ROLE,
    ("POST", "/swarmd/releases/{id}/{action:renew|submit|fail}"): _DEPLOY,
    # tasks
    ("GET", "/tasks"): ANY_ROLE,
    ("GET", "/tasks/{id}"): ANY_ROLE,
    ("GET", "/tasks/{id}/logs"): ANY_ROLE,
    # secrets and configs
    ("GET", "/secrets"): ANY_ROLE,
    ("POST", "/secrets/create"): _DEPLOY,
    ("GET", "/secrets/{id}"): ANY_ROLE,
    ("POST", "/secrets/{id}/update"): _DEPLOY,
    ("DELETE", "/secrets/{id}"): _DEPLOY,
    ("GET", "/configs"): ANY_ROLE,
    ("POST", "/configs/create"): _DEPLOY,
    ("GET", "/configs/{id}"): ANY_ROLE,
    ("POST", "/configs/{id}/update"): _DEPLOY,
    ("DELETE", "/configs/{id}"): _DEPLOY,
}


def rulings(_node: SwarmNode, _engine: LocalEngine) -> Rulings:
    """A row for every route of ``routing.routes``."""
    return _RULINGS
