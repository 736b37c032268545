"""The store as the client of one request may use it. It is the only way in which a handler can write.

```
 handler ── reads ──▶ state: for the role deploy, only its stacks
         ── propose ─▶ admission (manager.security.policy) ─▶ confirm images ─▶ clones ─▶ protection ─▶ author ─▶ store
```
"""

import asyncio
import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final, TypeVar, cast

from aiohttp import web

from common.access.caller import Caller
from common.access.permissions import caller_of
from common.errors import InvalidInputError, SwarmdError, UnavailableError
from common.model.copy import changed
from common.model.service import Service, ServiceSpec
from common.model.stack import Release
from manager.api.interfaces import LocalEngine, SwarmNode
from manager.api.manager_access import manager_of
from manager.orchestrator import transitions
from manager.security.audit.trail import trail_of
from manager.store.changes import Change, Create, Update
from manager.store.kinds import StoredObject
from manager.store.state import State
from manager.store.store import Store
from manager.store.watch import Watch

if TYPE_CHECKING:
    from manager.security.policy.images import ImageClaim

COMMIT_HEADER: Final = "X-Swarmd-Commit"
LOCAL_AUTHOR: Final = "local"
ACTOR_CHARACTERS_MAX: Final = 100
CONFIRM_SECONDS_MAX: Final = 20.0
"""For a registry to say whether it serves an image."""
_COMMIT: Final = re.compile(r"[0-9a-fA-F]{7,64}")
T = TypeVar("T")


def state_of(node: SwarmNode, request: web.Request) -> State:
    """The state of the cluster on this node's manager, as far as the client may see it.

    Raises:
        NotInSwarmError: the node has no manager.
    """
    return visible_state(manager_of(node).store.state, caller_of(request))


def visible_state(state: State, caller: Caller) -> State:
    """The state without the objects that the caller may not see."""
    if not caller.is_confined:
        return state
    from manager.security.policy.ownership import Ownership  # noqa: PLC0415 - only with credentials

    return Ownership(state, caller).visible_state()


def hidden_conflict(error: SwarmdError, what: str) -> SwarmdError:
    """Replaces an error that only objects of other stacks cause: its text would name them."""
    return type(error)(f"{what} conflicts with another stack", hint="an administrator can see why")


class ClientStore:
    """Raises ``NotInSwarmError`` on a node without a manager. Without ``engine`` no new image can be confirmed."""

    def __init__(
        self, node: SwarmNode, request: web.Request, engine: LocalEngine | None = None
    ) -> None:
        self._store = cast("Store", manager_of(node).store)
        self._request, self._engine = request, engine
        self.caller: Final = caller_of(request)
        self.state: Final = visible_state(self._store.state, self.caller)
        """What the client may see; read it without awaiting in between."""

    def watch(self, *kinds: type[StoredObject]) -> Watch:
        """As ``Store.watch``."""
        return self._store.watch(*kinds)

    async def up_to_date(self) -> None:
        """As ``Store.up_to_date``."""
        await self._store.up_to_date()

    def unfiltered(self, decide: Callable[[State], T], what: str) -> T:
        """Runs a decision that must consider all stacks. Its error is the one that the visible state explains."""
        try:
            return decide(self._store.state)
        except SwarmdError as error:
            if not self.caller.is_confined:
                raise
            conflict = hidden_conflict(error, what)
        decide(self.state)
        raise conflict

    def with_network_ids(self, spec: ServiceSpec, engine: LocalEngine) -> ServiceSpec:
        """As ``parse.references.with_network_ids``, among the networks that the client may use."""
        if self.caller.is_confined and (spec.task_template.networks or spec.networks):
            from manager.security.policy.admission import check_network_references  # noqa: PLC0415

            check_network_references(self._store.state, self.caller, spec)
        from manager.api.parse.references import with_network_ids  # noqa: PLC0415

        own = engine.own_networks
        return with_network_ids(self.state, spec, lambda name: own.find(name) is not None)

    async def propose(self, changes: Sequence[Change], *, only_this_epoch: bool = False) -> int:
        """As ``Store.propose``, after admission; raises as ``admitted``."""
        signed = await self.admitted(changes)
        index = await self._store.propose(signed, only_this_epoch=only_this_epoch)
        if (trail := trail_of(self._request)) is not None:
            trail.committed(signed, index)
        return index

    async def admitted(self, changes: Sequence[Change]) -> list[Change]:
        """The changes as they would be stored.

        Raises:
            ForbiddenError: the client may not make these changes.
            InvalidInputError: they would connect a clone to another stack.
        """
        if changes and not self.caller.is_admin:
            from manager.security.policy.admission import admit  # noqa: PLC0415 - only with credentials

            admitted = admit(self._store.state, self.caller, changes)
            for claim in admitted.images:
                await _confirm(claim, self._engine)
            if admitted.images:  # the state may have changed meanwhile
                admitted = admit(self._store.state, self.caller, changes)
            changes = admitted.changes
        if self._store.state.clones_by_name.keys():
            from manager.data.clones.confinement import confined  # noqa: PLC0415 - only with clones

            changes = confined(self._store.state, changes)
        if self._store.state.protected_stacks.keys():
            changes = self._protected(changes)
        return [self._signed(change, is_first=change is changes[0]) for change in changes]

    def _protected(self, changes: Sequence[Change]) -> Sequence[Change]:
        """Gives the written services their protection, and refuses those that exclude it."""
        from manager.services import protection_conflicts as conflicts  # noqa: PLC0415 - only with protection
        from manager.volumes import protected_services  # noqa: PLC0415 - likewise

        written = protected_services.written_services(changes)
        conflicts.check_reach(self._store.state, self.state, self.caller, written)
        self.unfiltered(lambda state: conflicts.check_writes(state, written), "a protected volume")
        return protected_services.with_protection(self._store.state, changes)

    def _signed(self, change: Change, *, is_first: bool) -> Change:
        """Records the author of what the client asked for; not of restarts, baselines or automatic rollbacks."""
        if not isinstance(change, (Create, Update)):
            return change
        item = change.object
        if isinstance(item, Service) and is_first:
            before = self._store.state.services.get(item.id)
            if self.caller.is_admin and before is not None:
                item = transitions.with_added_volumes_granted(before, item)
            item = transitions.authored(before, item, *self.author())
        elif isinstance(item, Release) and not (item.version or item.is_submitted or item.undoes):
            author, commit = self.author()
            item = replace(item, author=author, commit=commit)
        return change if item is change.object else changed(change, object=item)

    def author(self) -> tuple[str, str]:
        """The author and the commit. A commit that an identity token attests takes precedence over the header."""
        claims, author = self.caller.claims, self.caller.name or LOCAL_AUTHOR
        if claims:
            if actor := claims.get("actor") or claims.get("user_login"):
                author = f"{author} ({actor[:ACTOR_CHARACTERS_MAX]})"
            if _COMMIT.fullmatch(attested := claims.get("sha", "")):
                return author, attested
        commit = self._request.headers.get(COMMIT_HEADER, "")
        if commit and not _COMMIT.fullmatch(commit):
            raise InvalidInputError(
                f"invalid value for header {COMMIT_HEADER}", hint="use 7 to 64 hexadecimal digits"
            )
        return author, commit


async def _confirm(claim: "ImageClaim", engine: LocalEngine | None) -> None:
    """Refuses an image unless the swarm's tag or the registry confirms it."""
    image = claim.image
    if engine is None or claim.is_unpinned:
        raise claim.refusal("its registry must resolve the tag")
    if claim.is_granted:
        found = await engine.resolve_image(replace(image, digest="").familiar, claim.auth)
        if found.digest == image.digest:
            return
    try:
        async with asyncio.timeout(CONFIRM_SECONDS_MAX):
            name = image.with_digest(image.digest) if image.digest else image
            await engine.image_manifest(name, claim.auth, is_filtered=not claim.is_granted)
    except (TimeoutError, UnavailableError) as error:
        raise claim.refusal("its registry must be reachable") from error
    except SwarmdError as error:
        reason = "its registry must serve it, if necessary with --with-registry-auth"
        raise claim.refusal(reason) from error
