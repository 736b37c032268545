"""``POST /swarmd/releases/{id}/apply``: validates and authorizes all services of a release, and stores them in it.

The leader writes them later without any check of the client's rights (``manager.services.stacks.apply``).
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, Final, NamedTuple

from aiohttp import web

from common.encoding.codec import encode
from common.engine_api.http import json_response, parse_body
from common.errors import InvalidInputError, NotFoundError, SwarmdError, TooLargeError
from common.features import RELEASES
from common.labels.table import PULL
from common.model.service import Service, ServiceSpec
from common.model.shared import cached_by_identity
from common.model.stack import STACK_LABEL, PendingWrite, Release
from common.releases.progress import SUBMISSION_BYTES_MAX
from common.services.revisions import current_revision
from common.specs.raw import body_object, member
from common.system.clock import Clock
from manager.api.client_store import ClientStore
from manager.api.interfaces import LocalEngine, SwarmNode
from manager.api.manager_access import manager_of
from manager.api.rollouts import check_changeable, require_feature, revision_field
from manager.api.service_images import ImagePinning, Pinned, with_auth
from manager.api.service_updates import returns_to_bad_image
from manager.api.services import is_allocation_settled, pending_warnings, until
from manager.api.stack_dry_run import RefusedError, dry_run_for
from manager.api.stack_forecast import Effect, Forecast
from manager.api.stacks import Json, check_rehearsed, release_json, write
from manager.orchestrator import transitions
from manager.orchestrator.kept_routes import Settled
from manager.orchestrator.spec_changes import Difference, auth_of, difference, image_of
from manager.security.audit.trail import trail_of
from manager.services.stacks import releases
from manager.services.stacks.pending import next_step
from manager.services.stacks.point_wait import WAIT_SECONDS_MAX, awaits_point
from manager.services.stacks.service_writes import deployed, has_new_revision
from manager.store.changes import Change, Create, Delete, Update
from manager.store.filtered import unfiltered
from manager.store.state import State

FIRST_WRITES_SECONDS: Final = 5.0
"""How long the response waits for the writes that are due at once."""


class _Body(NamedTuple):
    services: Sequence[Json]
    removed: Sequence[str]
    is_detached: bool


class _Item(NamedTuple):
    """One write, and its effect on the present state."""

    write: PendingWrite
    effect: Effect


class Submissions:
    """The handler."""

    def __init__(self, node: SwarmNode, engine: LocalEngine, clock: Clock) -> None:
        self._node, self._engine, self._clock = node, engine, clock
        self._images = ImagePinning(engine, clock)

    async def apply(self, request: web.Request) -> web.Response:
        """The request can be repeated: only the first one counts, and has ``Effects``."""
        store, key = ClientStore(self._node, request, self._engine), request.match_info["id"]
        require_feature(store.state, "a release that the leader applies", RELEASES)
        body, items = await parse_body(request, _parsed), list[_Item]()
        if key not in store.state.releases:
            raise NotFoundError(f"release {key[:100]} not found: its stack may have been removed")
        if not _has_services(store.state, key):
            release = releases.open_release(store.state, key)
            items = await _admitted(store, release, await self._checked(request, release, body))
            await _store(store, key, items, is_detached=body.is_detached)
            _audit(request, items)
        await self._await_first_writes(store, key)
        effects = await _effects(store, key, items)
        return json_response(
            release_json(store.state, key, self._clock.now()) | {"Effects": effects}
        )

    async def _await_first_writes(self, store: ClientStore, key: str) -> None:
        @cached_by_identity  # each step writes the release, and task reports are far more frequent
        def is_waiting(release: Release | None) -> bool:
            if release is None or not release.is_applying:
                return True
            return not next_step(unfiltered(store.state), release, self._clock.now()).writes.stages

        def has_point(state: State) -> bool:
            return key not in state.releases or not awaits_point(state, state.releases[key])

        await until(store, has_point, WAIT_SECONDS_MAX)
        await until(store, lambda state: is_waiting(state.releases.get(key)), FIRST_WRITES_SECONDS)

    async def _checked(self, request: web.Request, release: Release, body: _Body) -> list[_Item]:
        """Runs the checks of ``stack plan``, and resolves the images."""
        store = ClientStore(self._node, request)
        names = [str(member(item, "Spec", "Name")) for item in body.services]
        if len({*names, *body.removed}) != len(names) + len(body.removed):
            raise InvalidInputError("a release can name each service only once")
        dry_run = dry_run_for(unfiltered(store.state), self._engine, release.stack, store.caller)
        dry_run.check("release", names)
        items = []
        for service in filter(None, map(store.state.service_named, body.removed)):
            with _naming("remove", service.spec.name):
                _check_stack(service.spec, release)
                effect = dry_run.check("removal", service.spec.name)
            items.append(
                _Item(replace(_write_of(service.spec.name, service), is_removal=True), effect)
            )
        images: dict[object, Pinned] = {}
        for name, item in zip(names, body.services, strict=True):
            with _naming("update" if store.state.service_named(name) else "create", name):
                effect = dry_run.check("service", item["Spec"])
                _check_stack(effect.sent, release)
                spec = with_auth(effect.sent, item.get("RegistryAuth", ""), request, effect.before)
                image, warnings = await self._pinned(store.state, spec, effect.before, images)
            wanted = _write_of(name, effect.before)
            wanted = replace(wanted, spec=spec, image=image, is_check=bool(item.get("Check")))
            effect = effect._replace(warnings=(*warnings, *effect.warnings))
            items.append(_predicted(unfiltered(store.state), wanted, effect, self._clock.now()))
            await asyncio.sleep(0)
        return items

    async def _pinned(
        self, state: State, spec: ServiceSpec, before: Service | None, known: dict[object, Pinned]
    ) -> Pinned:
        """Services that go from the same image to the same tag share a lookup."""
        earlier = before and (image_of(before.spec), current_revision(before).image.digest)
        key = image_of(spec), auth_of(spec), PULL.name in spec.labels, earlier
        if key in known:
            return known[key]
        if before is None:
            known[key] = await self._images.for_create(spec, manager_of(self._node), state)
        else:
            known[key] = await self._images.for_update(spec, state, before)
        return known[key]


def _parsed(raw: Any) -> _Body:  # noqa: ANN401 - JSON
    body = body_object(raw)
    services, removed = body.get("Services") or [], body.get("Remove") or []
    if not isinstance(removed, list) or not all(isinstance(name, str) for name in removed):
        raise InvalidInputError("Remove must be a list of service names")
    if not isinstance(services, list) or not all(map(_is_service, services)):
        raise InvalidInputError(
            "Services must be a list of objects, each with a Spec that has a Name",
            hint="RegistryAuth is optional, and a string",
        )
    return _Body(services, removed, bool(body.get("Detach")))


def _is_service(item: object) -> bool:
    if not isinstance(item, dict) or not isinstance(item.get("RegistryAuth", ""), str):
        return False
    name = member(item.get("Spec"), "Name")
    return isinstance(name, str) and bool(name)


def _has_services(state: State, key: str) -> bool:
    release = state.releases.get(key)
    if release is None or release.is_rollback:
        return False
    return release.is_submitted or bool(release.pending)


@contextmanager
def _naming(verb: str, name: str) -> Iterator[None]:
    try:
        yield
    except SwarmdError as found:
        error = found.refusal if isinstance(found, RefusedError) else found
        error.message = f"failed to {verb} service {name[:100]}: {error.message}"
        raise error from None


def _check_stack(spec: ServiceSpec, release: Release) -> None:
    if spec.labels.get(STACK_LABEL) != release.stack:
        raise InvalidInputError(f"service {spec.name} is not part of stack {release.stack}")


def _write_of(name: str, before: Service | None) -> PendingWrite:
    if before is None:
        return PendingWrite(name=name)
    return PendingWrite(name=name, service_id=before.id, revision=current_revision(before).number)


def _predicted(state: State, wanted: PendingWrite, effect: Effect, now: float) -> _Item:
    """The dry run knew neither the image nor the credentials."""
    before, spec = effect.before, wanted.spec or effect.sent
    if before is not None and before.id not in state.services:
        raise NotFoundError(f"service {wanted.name} was removed by another client")
    settled = Settled(replace(spec, labels=effect.labels or spec.labels), ())
    after = deployed(state, wanted, settled, wanted.name, now)
    if before is None:
        return _Item(wanted, effect._replace(after=after))
    check_changeable(before)
    is_same = difference(before.spec, after.spec) is Difference.NONE
    warnings = (*effect.warnings, *returns_to_bad_image(before, after))
    return _Item(
        replace(wanted, is_change=has_new_revision(before, after) or not is_same),
        effect._replace(after=after, warnings=warnings),
    )


async def _admitted(store: ClientStore, release: Release, items: Sequence[_Item]) -> list[_Item]:
    """Runs the admission of single writes on all of them, and keeps the volume guards that it adds."""
    if release.members:
        raise InvalidInputError("this release has services that were written one at a time")
    changes = [_change_of(item) for item in items]
    check_rehearsed(unfiltered(store.state), release.id, changes)
    stored = (
        change for change in await store.admitted(changes) if isinstance(change, Create | Update)
    )
    services = {change.object.id: change.object for change in stored}
    found = []
    for wanted, effect in items:
        before, after = effect.before, effect.after and services[effect.after.id]
        if not isinstance(after, Service):
            found.append(_Item(wanted, effect))
            continue
        if before is not None and store.caller.is_admin:
            after = transitions.with_added_volumes_granted(before, after)
        allows_stages = before is None or _could_write(store, before)
        guarded = replace(wanted, volume_guard=after.volume_guard, allows_stages=allows_stages)
        found.append(_Item(guarded, effect._replace(after=after)))
    return found


def _change_of(item: _Item) -> Change:
    before, after = item.effect.before, item.effect.after
    if after is None:
        return Delete(table="service", id=item.write.service_id)
    return Create(object=after) if before is None else Update(object=after)


def _could_write(store: ClientStore, service: Service) -> bool:
    if store.caller.is_admin:
        return True
    from manager.security.policy import ownership, rules, specs  # noqa: PLC0415 - only with credentials

    owner = ownership.Ownership(unfiltered(store.state), store.caller)
    return specs.is_allowed(rules.subject_of(owner, service), service.spec)


async def _store(
    store: ClientStore, key: str, items: Sequence[_Item], *, is_detached: bool
) -> None:
    pending = tuple(item.write for item in items)
    if sum(len(encode(wanted)) for wanted in pending) > SUBMISSION_BYTES_MAX:
        raise TooLargeError(f"the services of a release exceed {SUBMISSION_BYTES_MAX} bytes")
    author, commit = store.author()

    def decide(state: State) -> list[Change]:
        if _has_services(state, key):
            return []
        # Its revisions name the client that was authorized, which may not be the one that started it.
        release = replace(releases.open_release(state, key), author=author, commit=commit)
        release = replace(release, pending=pending, is_detached=is_detached)
        return [Update(object=replace(release, is_submitted=not pending))]

    await write(store, decide, "the release")


def _audit(request: web.Request, items: Sequence[_Item]) -> None:
    if (trail := trail_of(request)) is not None:
        for wanted, effect in items:
            verb = "remove" if wanted.is_removal else "update" if effect.before else "create"
            trail.add_change(f"service {verb}", wanted.name, wanted.service_id)


async def _effects(store: ClientStore, key: str, items: Sequence[_Item]) -> list[Json]:
    """The revision, run and warnings of each service. Those of one that is not written yet are a prediction."""
    state, release = store.state, store.state.releases.get(key)
    pending = {wanted.name for wanted in release.pending} if release else set()
    written = [wanted.name for wanted, _ in items if wanted.name not in pending]
    await until(
        store,
        lambda now: all(is_allocation_settled(now, now.service_named(name)) for name in written),
    )
    forecast = Forecast(state, [effect for wanted, effect in items if wanted.name in pending])
    found = []
    for wanted, effect in items:
        if effect.after is None:
            continue
        stored = None if wanted.name in pending else state.service_named(wanted.name)
        warnings = [*effect.warnings, *pending_warnings(stored)]
        warnings += forecast.response_warnings(stored or effect.after)
        fields = revision_field(state, effect.after).items()
        numbers = {name.removeprefix("Swarmd"): number for name, number in fields}
        found.append({"Name": wanted.name, "Warnings": list(dict.fromkeys(warnings)), **numbers})
        await asyncio.sleep(0)
    return found
