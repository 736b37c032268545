"""Which roles may call each route of a node's engine.

Every guard attaches the role's ``Policy`` to the request. Handlers ask it to filter lists, and about request bodies and
image names, which they alone parse.
"""

import os

from aiohttp import web

from common.access.caller import Caller
from common.access.rulings import ADMIN_ONLY, Guard, Ruling, Rulings
from common.engine_api.network_report import REPORT_PATH
from common.events import EventLog
from common.system.clock import Clock
from worker.api.access.builds import CredentialBuilds, check_build
from worker.api.access.containers import ContainerGuards
from worker.api.access.policies import DeployPolicy, ViewPolicy
from worker.api.access.volumes import VolumeGuards
from worker.api.parse.build import BUILDKIT, build_request
from worker.api.policy import POLICY
from worker.api.routing import NodeParts, build_handlers
from worker.build.context.contexts import Contexts
from worker.images.confined import ConfinedImages, ImageSources
from worker.images.registry.address_filter import AddressFilter


def rulings(
    parts: NodeParts,
    sources: ImageSources,
    address_filter: AddressFilter,
    clock: Clock,
    events: EventLog,
) -> Rulings:
    """One row for each route of ``WorkerNode.routes``."""
    containers, volumes = ContainerGuards(parts.engine), VolumeGuards(parts.volumes)
    builds = CredentialBuilds(
        parts.builder,
        Contexts(parts.images, parts.build_contexts),
        sources,
        address_filter,
        lambda builder, contexts: build_handlers(builder, contexts, parts.network, clock, events),
    )

    def deploy(check: Guard | None = None) -> Guard:
        async def guard(request: web.Request, caller: Caller) -> None:
            request[POLICY] = DeployPolicy(caller, ConfinedImages(sources, caller), builds)
            if check is not None:
                await check(request, caller)

        return guard

    async def check_build_request(request: web.Request, caller: Caller) -> None:
        """Refuses before the upload; the builder checks again. A BuildKit client would hang on so early an error."""
        if request.query.get("version") != BUILDKIT:
            wanted = build_request(request.query, "", cpus=os.cpu_count() or 1)
            check_build(wanted.options, caller, ConfinedImages(sources, caller))

    both, deploy_only = Ruling(view=_view, deploy=deploy()), Ruling(deploy=deploy())
    read_container = Ruling(view=_view, deploy=deploy(containers.read))
    enter = Ruling(deploy=deploy(containers.enter))
    use_exec = Ruling(deploy=deploy(containers.use_exec))
    use_volume = Ruling(deploy=deploy(volumes.use))
    return {
        ("POST", "/build"): Ruling(deploy=deploy(check_build_request)),
        ("POST", "/build/cancel"): deploy_only,
        ("POST", "/build/session"): deploy_only,
        ("POST", "/build/prune"): ADMIN_ONLY,
        ("POST", "/grpc"): deploy_only,
        ("POST", "/session"): deploy_only,
        ("GET", "/images/json"): both,
        ("POST", "/images/create"): deploy_only,
        ("POST", "/images/load"): deploy_only,
        ("POST", "/images/prune"): ADMIN_ONLY,
        ("GET", "/images/{name:.+}/json"): both,
        ("GET", "/images/{name:.+}/history"): both,
        ("GET", "/images/get"): deploy_only,
        ("GET", "/images/search"): deploy_only,
        ("GET", "/images/{name:.+}/get"): deploy_only,
        ("POST", "/images/{name:.+}/push"): deploy_only,
        ("POST", "/images/{name:.+}/tag"): deploy_only,
        ("DELETE", "/images/{name:.+}"): deploy_only,
        ("POST", "/auth"): deploy_only,
        ("GET", "/distribution/{name:.+}/json"): deploy_only,
        ("GET", "/containers/json"): both,
        ("GET", "/containers/{id}/json"): read_container,
        ("GET", "/containers/{id}/logs"): read_container,
        ("POST", "/containers/create"): ADMIN_ONLY,
        ("POST", "/containers/prune"): ADMIN_ONLY,
        ("POST", "/containers/{id}/start"): ADMIN_ONLY,
        ("POST", "/containers/{id}/stop"): ADMIN_ONLY,
        ("POST", "/containers/{id}/restart"): ADMIN_ONLY,
        ("POST", "/containers/{id}/kill"): Ruling(deploy=deploy(containers.control)),
        ("POST", "/containers/{id}/pause"): ADMIN_ONLY,
        ("POST", "/containers/{id}/unpause"): ADMIN_ONLY,
        ("POST", "/containers/{id}/rename"): ADMIN_ONLY,
        ("POST", "/containers/{id}/resize"): Ruling(deploy=deploy(containers.control)),
        ("POST", "/containers/{id}/update"): ADMIN_ONLY,
        ("POST", "/containers/{id}/wait"): Ruling(deploy=deploy(containers.read)),
        ("DELETE", "/containers/{id:.+}"): ADMIN_ONLY,
        ("GET", "/containers/{id}/top"): Ruling(deploy=deploy(containers.top)),
        ("GET", "/containers/{id}/stats"): read_container,
        ("POST", "/containers/{id}/attach"): Ruling(deploy=deploy(containers.attach)),
        ("GET", "/containers/{id}/attach/ws"): ADMIN_ONLY,
        ("POST", "/containers/{id}/exec"): enter,
        ("GET", "/exec/{id}/json"): use_exec,
        ("POST", "/exec/{id}/start"): use_exec,
        ("POST", "/exec/{id}/resize"): use_exec,
        ("HEAD", "/containers/{id}/archive"): enter,
        ("GET", "/containers/{id}/archive"): enter,
        ("PUT", "/containers/{id}/archive"): enter,
        ("GET", "/containers/{id}/changes"): ADMIN_ONLY,
        ("GET", "/containers/{id}/export"): ADMIN_ONLY,
        ("POST", "/commit"): ADMIN_ONLY,
        ("GET", "/system/df"): Ruling(view=_view),
        ("GET", "/volumes"): both,
        ("POST", "/volumes/create"): deploy_only,
        ("POST", "/volumes/prune"): ADMIN_ONLY,
        ("GET", "/volumes/{name}"): Ruling(view=_view, deploy=deploy(volumes.inspect)),
        ("GET", "/volumes/{name}/export"): use_volume,
        ("POST", "/volumes/{name}/import"): use_volume,
        ("DELETE", "/volumes/{name}"): use_volume,
        ("GET", REPORT_PATH): Ruling(view=_view),
    }


async def _view(request: web.Request, _caller: Caller) -> None:
    request[POLICY] = ViewPolicy()
