"""Answers the agents' messages about images: which image a task needs, who gives which blob, who may have it."""

import asyncio
import logging
from collections import Counter
from collections.abc import Callable, Collection, Coroutine
from dataclasses import replace
from random import Random  # noqa: TID251 - only named as a type
from typing import Any, Final, Never, Protocol

from common.aio.key_locks import KeyLocks
from common.aio.pending import PendingRequests
from common.errors import (
    ConflictError,
    ForbiddenError,
    InvalidInputError,
    NotFoundError,
    SwarmdError,
    UnauthorizedError,
    UnavailableError,
)
from common.features import ROLLOUTS, is_enabled
from common.model.image_tag import ImageTag
from common.model.node import Node, NodeState, Role, share_address
from common.model.service import Service
from common.protocol.image_messages import (
    REQUESTS_AT_ONCE_MAX,
    BlobFound,
    BlobSource,
    ChangeTags,
    FindBlob,
    FindImage,
    FindNeeded,
    HeldImages,
    ImageAnswer,
    ImageFound,
    ImageRequest,
    ImagesReported,
    KeepImages,
    ManifestSent,
    MayServe,
    NeededFound,
    PullEnded,
    SendManifest,
    ServeDecision,
    TagsChanged,
    layer_key,
    unpack_keys,
)
from common.services.revisions import current_revision
from common.system.clock import Clock
from manager.images.catalog import Catalog, check_size
from manager.images.downloads import Downloads
from manager.images.early_pulls import EarlyPulls
from manager.images.finder import LOOK_AGAIN_SECONDS, ImageFinder, NotForWorkersError
from manager.images.interfaces import LeaderStore
from manager.images.keeping import ImageKeeping, Kept
from manager.images.needs import Needs, needs_of
from manager.images.prefetch import Prefetch
from manager.images.resolver import AskRegistry, ImageResolver
from manager.images.tags import check_changes, rehearsed_digests, tag_writes
from manager.images.take_over import TakeOver
from manager.orchestrator.spec_changes import image_of

Question = FindImage | FindBlob | MayServe | ChangeTags | FindNeeded
ABSENT_SECONDS_MAX: Final = 4.0
"""How long a node waits for one that has a blob and is not connected just now. Agents wait a second longer."""
AVOIDED_MAX: Final = 256
"""Nodes that did not give a blob, in one request."""
_log = logging.getLogger("swarmd.images")


class AgentSession(Protocol):
    """The session of an agent that knows these messages."""

    @property
    def node_id(self) -> str:
        """The agent's node."""
        ...

    def post_image_answer(self, message: ImageAnswer) -> None:
        """Queues a message for the agent."""
        ...


class ImageSharing:
    """What the leader knows of the nodes' images while it leads, and its answers.

    ``handle`` never waits: what needs a registry or another node is answered from ``run``.
    """

    def __init__(
        self, store: LeaderStore, ask_registry: AskRegistry, clock: Clock, rng: Random
    ) -> None:
        """To be created when the leadership begins."""
        self._store, self._clock = store, clock
        self.catalog = Catalog()
        self._take_over = TakeOver(store.state.nodes, clock)
        self._downloads = Downloads(self.catalog.layers, rng)
        self.resolver = ImageResolver(
            self.catalog,
            lambda: store.state.nodes,
            ask_registry,
            self._ask_for_manifest,
            clock,
            lambda: store.state.image_tags,
        )
        self._locks = KeyLocks()
        self._needs = dict.fromkeys((False, True), (-1, Needs()))
        """The needs of services without and with their history, each with the Raft index that it covers."""
        self._sessions: dict[str, AgentSession] = {}
        self.early_pulls = EarlyPulls(lambda: store.state, self.catalog, self._retell_kept, clock)
        self._keeping = ImageKeeping(
            lambda: store.state,
            self.catalog,
            self._local_needs,
            self._sessions.__contains__,
            clock,
            rng,
            early_pulls=self.early_pulls.images_of,
        )
        self._kept: Kept | None = None
        """What nodes are to keep; None: this leader has not decided yet."""
        self._finder = ImageFinder(
            store, self.catalog, self.resolver, self._take_over, self._keeping, clock
        )
        self.grants = self._finder.grants
        self._kept_told: dict[str, KeepImages] = {}
        """What each node was told to keep."""
        self.prefetch = Prefetch(
            lambda: store.state, self.catalog, self._keeping, self._retell_kept, clock
        )
        self._manifests_asked = PendingRequests[tuple[str, str], None, bytes]()
        self._under_way: Counter[AgentSession] = Counter()
        """Requests of each session that are being answered."""
        self._spawn: Callable[[Coroutine[Any, Any, None]], object] | None = None

    async def run(self) -> Never:
        """Answers what takes time, and has the nodes keep images, until cancelled."""
        async with asyncio.TaskGroup() as group:
            self._spawn = group.create_task
            try:
                await self._keeping.run(self.keep)
            finally:
                self._spawn = None
        raise AssertionError("it runs until it is cancelled")

    # --------------------------------------------------------------------------------- sessions

    def open(self, session: AgentSession, *, reports_end: bool = False) -> None:
        """A session has begun: what its agent has will be told anew; ``reports_end`` as in ``TakeOver.opened``."""
        self.forget(session.node_id)
        self._sessions[session.node_id] = session
        self._take_over.opened(session.node_id, reports_end=reports_end)
        self._tell_kept(session)

    def close(self, session: AgentSession) -> None:
        """A session has ended."""
        if self._is_open(session):
            self.forget(session.node_id)
            self._take_over.closed(session.node_id)

    def _is_open(self, session: AgentSession) -> bool:
        return self._sessions.get(session.node_id) is session

    def forget(self, node_id: str) -> None:
        """The node is not connected (any more)."""
        self._sessions.pop(node_id, None)
        self._kept_told.pop(node_id, None)
        self.catalog.forget(node_id)
        self._downloads.forget(node_id)
        self._finder.forget(node_id)
        for asked, digest in self._manifests_asked.waiting():
            if asked == node_id:
                self._manifests_asked.resolve((asked, digest), b"")

    def connected(self) -> Collection[str]:
        """The nodes whose agents know these messages."""
        return self._sessions.keys()

    def is_settled(self) -> bool:
        """Whether the nodes have had the time to report to this leader."""
        return self._take_over.is_over()

    # --------------------------------------------------------------------------------- messages

    def handle(self, session: AgentSession, message: ImageRequest) -> None:
        """Handles a message.

        Raises:
            InvalidInputError: no agent would send it; the session is to end.
        """
        if not self._is_open(session):
            return  # it has just ended, or is of an older release
        match message:
            case HeldImages():
                self._take_held(session.node_id, message)
            case FindImage():
                self._finder.note_pull(session.node_id, message)
                self._answer_later(session, message)
            case ImagesReported():
                self._take_over.told(session.node_id, is_end=True)
            case ChangeTags() | FindNeeded():
                _check(message)
                self._answer_later(session, message)
            case PullEnded(pull_id=pull_id):
                self._finder.end_pull(session.node_id, pull_id)
            case FindBlob():
                self._locate(session, message)
            case MayServe():
                self._decide(session, message)
            case ManifestSent():
                self._manifests_asked.resolve((session.node_id, message.digest), message.body)

    def _locate(self, session: AgentSession, request: FindBlob) -> None:
        answer = self._find_blob(session.node_id, request)
        if answer is None:
            self._answer_later(session, request)
        else:
            session.post_image_answer(answer)

    def _decide(self, session: AgentSession, request: MayServe) -> None:
        may = self.grants.allows(request.node_id, request.digest)
        if not may and self._finder.unknown_tasks(request.node_id):
            self._answer_later(session, request)
        else:
            session.post_image_answer(ServeDecision(request_id=request.request_id, may=may))

    def _take_held(self, node_id: str, told: HeldImages) -> None:
        check_size(told)
        self._keeping.note_removed(node_id, self.catalog.take(node_id, told))
        self._downloads.end_all(unpack_keys(told.layers + told.removed_layers), node_id)
        self._take_over.told(node_id)
        self._keeping.note_held(told.images)
        self.prefetch.note_report(node_id, told)
        self.early_pulls.note_errors(node_id, told.keep_errors)

    def _answer_later(self, session: AgentSession, request: Question) -> None:
        if self._spawn is None or self._under_way[session] >= REQUESTS_AT_ONCE_MAX:
            session.post_image_answer(_no_answer(request))
            return
        self._under_way[session] += 1
        self._spawn(self._answer(session, request))

    async def _answer(self, session: AgentSession, request: Question) -> None:
        answer = _no_answer(request)
        try:
            answer = await self._answer_to(session, request)
        except (NotFoundError, ConflictError, ForbiddenError) as error:
            if isinstance(request, FindImage):
                answer = ImageFound(
                    request_id=request.request_id,
                    error=str(error),
                    is_missing=not isinstance(error, ConflictError),
                    is_conflict=isinstance(error, ConflictError),
                )
        except SwarmdError as error:
            _log.info(
                "cannot answer an image request",
                extra={"node": session.node_id, "reason": str(error)},
            )
            if isinstance(request, FindImage):
                warning = "" if isinstance(error, NotForWorkersError) else error.message
                answer = ImageFound(
                    request_id=request.request_id,
                    hint=error.hint or "",
                    warning=warning,
                    is_missing=isinstance(error, UnauthorizedError),
                )
        except Exception:  # noqa: BLE001 - one request must not end the leader's work
            _log.exception("cannot find an image", extra={"node": session.node_id})
        finally:
            self._under_way[session] -= 1
            if not self._under_way[session]:
                del self._under_way[session]
        if self._is_open(session):
            session.post_image_answer(answer)

    async def _answer_to(self, session: AgentSession, request: Question) -> ImageAnswer:
        match request:
            case FindImage():
                return await self._finder.find(session.node_id, request)
            case FindBlob():
                return await self._await_blob(session, request)
            case MayServe(node_id=node_id, digest=digest):
                await self._finder.learn(node_id)
                may = self.grants.allows(node_id, digest)
                return ServeDecision(request_id=request.request_id, may=may)
            case ChangeTags():
                async with self._locks.one(session.node_id):  # a node's reports keep their order
                    return await self._change_tags(session.node_id, request)
            case FindNeeded():
                needed = await self._needed_ids(session.node_id, request)
                return NeededFound(request_id=request.request_id, image_ids=needed)

    # -------------------------------------------------------------------------------------- tags

    async def _change_tags(self, node_id: str, request: ChangeTags) -> TagsChanged:
        node = self._store.state.nodes.get(node_id)
        if node is None or not is_enabled(self._store.state.cluster(), ROLLOUTS):
            return TagsChanged(request_id=request.request_id, is_supported=False)
        changes = [
            change
            for change in request.changes
            if node.spec.role is Role.MANAGER
            or not change.digest
            or await self.resolver.is_shown_by(node_id, change.digest)
        ]
        async with self._locks.one("tags"):
            tags = self._store.state.image_tags
            await self._store.propose(tag_writes(tags, node, changes, self._clock.now()))
        return TagsChanged(request_id=request.request_id, is_stored=True)

    # ------------------------------------------------------------------------------------ images

    def post(self, node_id: str, message: ImageAnswer) -> None:
        """Sends a message to a node's agent.

        Raises:
            UnavailableError: it is not connected, or of an older release.
        """
        session = self._sessions.get(node_id)
        if session is None:
            raise UnavailableError(f"node {node_id} is not connected")
        session.post_image_answer(message)

    async def _ask_for_manifest(self, node_id: str, digest: str) -> bytes:
        async with self._locks.one(f"{node_id} {digest}"):
            with self._manifests_asked.expect((node_id, digest), None) as answer:
                self.post(node_id, SendManifest(digest=digest))
                return await answer

    # ------------------------------------------------------------------------------------- blobs

    def _find_blob(
        self, node_id: str, request: FindBlob, *, is_last: bool = False
    ) -> BlobFound | None:
        """The nodes that have a blob; None: there may be one soon, unless this ``is_last`` look."""
        if len(request.avoid) > AVOIDED_MAX:
            raise InvalidInputError("a blob request is too long")
        grant = self.grants.find(node_id, request.task_id, request.digest)
        if grant is None:
            return BlobFound(
                request_id=request.request_id,
                error=f"{request.digest} is not part of an image that this node needs",
            )
        layer = layer_key(request.digest)
        may_fetch = not grant.is_local and (is_last or self._take_over.is_over(node_id))
        found = self._downloads.sources(layer, node_id, request.avoid, has_registry=may_fetch)
        if not found and not may_fetch:
            if not is_last:
                return None
            self._downloads.end(layer, node_id)
            return BlobFound(
                request_id=request.request_id,
                error="no registry has the image, and no node that has it can be reached",
            )
        places = ", ".join(found) or "the registry"
        _log.debug("node %s gets %s from %s", node_id, request.digest, places)
        nodes = self._store.state.nodes
        sources = tuple(_source(nodes[one]) for one in found if one in nodes)
        return BlobFound(request_id=request.request_id, sources=sources)

    async def _await_blob(self, session: AgentSession, request: FindBlob) -> BlobFound:
        """Waits for a node that has the blob to connect: it may have lost its session, or its leader."""
        ends_at = self._clock.monotonic() + ABSENT_SECONDS_MAX
        while True:
            await self._clock.sleep(LOOK_AGAIN_SECONDS)
            if not self._is_open(session):
                raise UnavailableError("the node is no longer connected")
            is_last = self._clock.monotonic() >= ends_at
            found = self._find_blob(session.node_id, request, is_last=is_last)
            if found is not None:
                return found

    # -------------------------------------------------------------------------------- kept images

    def note_written(self, written: Service | ImageTag) -> None:
        """A service or a tag was committed."""
        if isinstance(written, ImageTag):
            self._keeping.note_needed(written.digest if written.is_from_manager else "")
        else:
            in_spec = image_of(written.spec).partition("@")[2]
            self._keeping.note_needed(in_spec or current_revision(written).image.digest)

    async def _needed_ids(self, node_id: str, request: FindNeeded) -> tuple[str, ...]:
        """A prune may remove the image of an earlier revision only if a rollback can pull it again."""
        history, has = await self.present_needs(with_history=True), self.catalog.has
        if request.is_automatic:
            return tuple(
                image.id
                for image in request.images
                if history.include(image) or history.is_last_copy(image, node_id, has)
            )
        current = await self.present_needs(with_history=False)
        rehearsed = rehearsed_digests(self._store.state.image_tags, self._clock.now())
        return tuple(
            image.id
            for image in request.images
            if (history if image.is_local else current).include(image)
            or image.manifest in rehearsed
        )

    async def present_needs(self, *, with_history: bool = False) -> Needs:
        """Covers every service that was written before this call; concurrent calls share the work."""
        await self._store.up_to_date()
        index = self._store.state.index
        async with self._locks.one("needs"):
            if self._needs[with_history][0] < index:
                state, cached = self._store.state, self._finder.pins.cached
                self._needs[with_history] = (
                    state.index,
                    await needs_of(state, cached, with_history=with_history),
                )
            return self._needs[with_history][1]

    async def _local_needs(self) -> Needs:
        """Waits for the nodes' reports: a new leader would make needless copies, and drop needed ones."""
        while not self._take_over.is_over():
            await self._clock.sleep(LOOK_AGAIN_SECONDS)
        needs = await needs_of(self._store.state, self._finder.pins.cached)
        is_local = self.resolver.is_local
        local = {image: places for image, places in needs.placements.items() if is_local(image)}
        return replace(needs, placements=local)

    def keep(self, kept: Kept) -> None:
        """Tells nodes which images they are to keep from now on."""
        self._kept = kept
        self.early_pulls.prune()
        for session in self._sessions.values():
            self._tell_kept(session)
        self.prefetch.wake_all()

    def _retell_kept(self, node_id: str) -> None:
        if self._kept_told.pop(node_id, None) is not None:
            self._tell_kept(self._sessions[node_id])

    def _tell_kept(self, session: AgentSession) -> None:
        if self._kept is None:
            return  # it keeps what the last leader wanted
        early = self.early_pulls.images_of(session.node_id)
        images = tuple(dict.fromkeys((*early, *self._kept.get(session.node_id, ()))))
        found = ((image, self._keeping.registry_auth(session.node_id, image)) for image in images)
        message = KeepImages(
            images=images, registry_auth={key: auth for key, auth in found if auth}
        )
        if self._kept_told.get(session.node_id) != message:
            self._kept_told[session.node_id] = message
            session.post_image_answer(message)


def _check(request: ChangeTags | FindNeeded) -> None:
    if isinstance(request, ChangeTags):
        check_changes(request.changes)
    else:
        check_size(HeldImages(images=request.images))


def _no_answer(request: Question) -> ImageAnswer:
    """By which a node asks the registry itself, or gives nothing."""
    match request:
        case FindImage(request_id=request_id):
            return ImageFound(request_id=request_id)
        case FindBlob(request_id=request_id):
            return BlobFound(request_id=request_id)
        case MayServe(request_id=request_id):
            return ServeDecision(request_id=request_id, may=False)
        case ChangeTags(request_id=request_id):
            return TagsChanged(request_id=request_id)
        case FindNeeded(request_id=request_id):
            return NeededFound(request_id=request_id)


def _source(node: Node) -> BlobSource:
    address = share_address(node) if node.status.state is NodeState.READY else ""
    name = node.spec.name or node.description.hostname
    return BlobSource(node_id=node.id, name=name, address=address)
