"""The routes of the local half of the Engine API."""

from collections.abc import Callable
from dataclasses import dataclass

from aiohttp import web
from aiohttp.typedefs import Handler

from common.events import EventLog
from common.system.clock import Clock
from worker.api.archive import Archive
from worker.api.attach import Attach
from worker.api.build import Builds
from worker.api.buildkit.endpoints import BuildKitEndpoints
from worker.api.commit import Commits
from worker.api.containers import Containers
from worker.api.exec import Execs
from worker.api.image_list import ImageList
from worker.api.images import Images, Pruning
from worker.api.interfaces import NodeNetworks
from worker.api.lifecycle import Lifecycle
from worker.api.machine import memory_bytes, node_of
from worker.api.policy import BuildHandlers, policy_of
from worker.api.stats import Stats
from worker.api.system_df import SystemDf
from worker.api.transfers import Transfers
from worker.api.volume_archives import VolumeArchives
from worker.api.volumes import Volumes
from worker.build.context.contexts import Contexts
from worker.build.context.kept import KeptFiles
from worker.build.interfaces import Builder
from worker.containers.engine import LocalEngine
from worker.images.store import ImageStore
from worker.volumes.local import LocalVolumes


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeParts:
    """The parts of a node that the API is about."""

    images: ImageStore
    engine: LocalEngine
    network: NodeNetworks
    volumes: LocalVolumes
    builder: Builder
    build_contexts: KeptFiles
    """The builder's, for files that clients have sent."""


def build_handlers(
    builder: Builder, contexts: Contexts, network: NodeNetworks, clock: Clock, events: EventLog
) -> Builds:
    """The handlers of builds, with sessions and build ids of their own."""
    buildkit = BuildKitEndpoints(builder, contexts, clock, network.host_address)
    return Builds(builder, contexts, buildkit, clock, events)


def routes(
    parts: NodeParts, clock: Clock, events: EventLog, transfers: Transfers
) -> list[web.RouteDef]:
    """The routes, without a version, for ``common.engine_api.application``."""
    images, engine, network, volumes = parts.images, parts.engine, parts.network, parts.volumes
    image, container = Images(images, engine, transfers), Containers(engine, images.catalog, clock)
    volume = Volumes(volumes)
    lifecycle = Lifecycle(
        engine, images, lambda: node_of(engine, network), clock, volumes.assigned.stale
    )
    attach, exec_ = Attach(engine), Execs(engine)
    stats = Stats(engine, clock, memory_bytes=memory_bytes())
    archive, commits = Archive(engine), Commits(engine, images)
    volume_archives = VolumeArchives(volumes, engine, clock)
    pruning = Pruning(images, clock, lambda: (one.config.spec.image for one in engine.all()))
    system_df = SystemDf(engine, images, volumes, parts.builder, clock)
    contexts = Contexts(images, parts.build_contexts)
    builds = build_handlers(parts.builder, contexts, network, clock, events)

    def of_client(pick: Callable[[BuildHandlers], Handler]) -> Handler:
        async def handle(request: web.Request) -> web.StreamResponse:
            with policy_of(request).builds(builds) as handlers:
                return await pick(handlers)(request)

        return handle

    return [
        web.post("/build", of_client(lambda own: own.build)),
        web.post("/build/cancel", of_client(lambda own: own.cancel)),
        web.post("/build/session", of_client(lambda own: own.client_session)),
        web.post("/build/prune", builds.prune),
        web.post("/grpc", of_client(lambda own: own.grpc)),
        web.post("/session", of_client(lambda own: own.buildkit_session)),
        web.get("/images/json", ImageList(images, clock).list, allow_head=False),
        web.post("/images/create", image.create),
        web.post("/images/load", image.load),
        web.post("/images/prune", pruning.images),
        web.get("/images/{name:.+}/json", image.inspect, allow_head=False),
        web.get("/images/{name:.+}/history", image.history, allow_head=False),
        web.get("/images/get", image.save, allow_head=False),
        web.get("/images/search", transfers.search, allow_head=False),
        web.get("/images/{name:.+}/get", image.save, allow_head=False),
        web.post("/images/{name:.+}/push", transfers.push),
        web.post("/images/{name:.+}/tag", image.tag),
        web.delete("/images/{name:.+}", image.remove),
        web.post("/auth", transfers.log_in),
        web.get("/distribution/{name:.+}/json", transfers.distribution, allow_head=False),
        # containers
        web.get("/containers/json", container.list, allow_head=False),
        web.get("/containers/{id}/json", container.inspect, allow_head=False),
        web.get("/containers/{id}/logs", container.logs, allow_head=False),
        web.post("/containers/create", lifecycle.create),
        web.post("/containers/prune", lifecycle.prune),
        web.post("/containers/{id}/start", lifecycle.start),
        web.post("/containers/{id}/stop", lifecycle.stop),
        web.post("/containers/{id}/restart", lifecycle.restart),
        web.post("/containers/{id}/kill", lifecycle.kill),
        web.post("/containers/{id}/pause", lifecycle.pause),
        web.post("/containers/{id}/unpause", lifecycle.unpause),
        web.post("/containers/{id}/rename", lifecycle.rename),
        web.post("/containers/{id}/resize", lifecycle.resize),
        web.post("/containers/{id}/update", lifecycle.update),
        web.post("/containers/{id}/wait", lifecycle.wait),
        web.delete("/containers/{id:.+}", lifecycle.remove),
        web.get("/containers/{id}/top", container.top, allow_head=False),
        web.get("/containers/{id}/stats", stats.stats, allow_head=False),
        web.post("/containers/{id}/attach", attach.attach),
        web.get("/containers/{id}/attach/ws", attach.attach_web_socket, allow_head=False),
        # exec
        web.post("/containers/{id}/exec", exec_.create),
        web.get("/exec/{id}/json", exec_.inspect, allow_head=False),
        web.post("/exec/{id}/start", exec_.start),
        web.post("/exec/{id}/resize", exec_.resize),
        # files
        web.head("/containers/{id}/archive", archive.head),
        web.get("/containers/{id}/archive", archive.get, allow_head=False),
        web.put("/containers/{id}/archive", archive.put),
        web.get("/containers/{id}/changes", archive.changes, allow_head=False),
        web.get("/containers/{id}/export", archive.export, allow_head=False),
        web.post("/commit", commits.commit),
        web.get("/system/df", system_df.df, allow_head=False),
        # volumes
        web.get("/volumes", volume.list, allow_head=False),
        web.post("/volumes/create", volume.create),
        web.post("/volumes/prune", volume.prune),
        web.get("/volumes/{name}", volume.inspect, allow_head=False),
        web.get("/volumes/{name}/export", volume_archives.export, allow_head=False),
        web.post("/volumes/{name}/import", volume_archives.import_),
        web.delete("/volumes/{name}", volume.remove),
    ]
