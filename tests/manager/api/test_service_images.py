"""Credentials and digests of services' images: what is kept, what changes, and that no answer shows a password."""

import asyncio
import json
from dataclasses import replace
from typing import Any

import pytest

from common.features import ROLLOUTS
from common.images.lookup import ImageLookup
from common.images.registry_auth import Credentials, encode_credentials
from common.model.image_tag import ImageTag
from common.model.placement import Platform
from common.model.service import PinnedImage, ServiceSpec
from common.protocol.image_messages import HeldImages
from manager.api.events import events_of
from manager.api.service_images import auth_of
from manager.store.changes import Update
from manager.store.watch import Changed
from tests.support.api_swarm import ApiSwarm, service_body, task_of
from tests.support.known_images import made

FIRST = encode_credentials(Credentials(username="ann", password="first-secret"))
SECOND = encode_credentials(Credentials(username="ann", password="second-secret"))
NOBODY = encode_credentials(Credentials())
DIGEST = "sha256:" + "a" * 64
IMAGE = "reg.example:5000/team/app:1"


async def create(swarm: ApiSwarm, auth: str = "", prefix: str = "", image: str = IMAGE) -> Any:
    headers = {"X-Registry-Auth": auth} if auth else {}
    path = f"{prefix}/services/create"
    return await swarm.call("POST", path, json=service_body(image=image), headers=headers)


async def update(
    swarm: ApiSwarm, auth: str = "", query: str = "", prefix: str = "", **body: Any
) -> Any:
    path = f"{prefix}/services/web/update?version={swarm.service().version}{query}"
    headers = {"X-Registry-Auth": auth} if auth else {}
    body = service_body(**({"image": IMAGE} | body))
    return await swarm.call("POST", path, json=body, headers=headers)


def auths(swarm: ApiSwarm) -> tuple[str, str]:
    """Those of the present spec and of the one before."""
    service = swarm.service()
    return auth_of(service.spec), auth_of(service.previous_spec or ServiceSpec())


async def test_a_service_keeps_the_credentials_that_it_was_created_with(swarm: ApiSwarm) -> None:
    assert (await create(swarm, FIRST))[0] == 201
    assert auths(swarm) == (FIRST, "")


UPDATES: dict[str, tuple[str, str, str]] = {
    "without any it goes on with its own": ("", "", SECOND),
    "so it does when told to": ("", "&registryAuthFrom=spec", SECOND),
    "or with those before": ("", "&registryAuthFrom=previous-spec", FIRST),
    "what is sent counts": (FIRST, "&registryAuthFrom=spec", FIRST),
    "also when that is nobody": (NOBODY, "", ""),
}


@pytest.mark.parametrize(("sent", "query", "expected"), UPDATES.values(), ids=UPDATES)
async def test_the_credentials_after_an_update(
    swarm: ApiSwarm, sent: str, query: str, expected: str
) -> None:
    await create(swarm, FIRST)
    assert await update(swarm, SECOND) == (200, {"Warnings": []})
    assert await update(swarm, sent, query) == (200, {"Warnings": []})
    assert auths(swarm)[0] == expected


async def test_a_rollback_returns_to_the_credentials_of_its_spec(swarm: ApiSwarm) -> None:
    await create(swarm, FIRST)
    await update(swarm, SECOND)
    assert (await update(swarm, query="&rollback=previous"))[0] == 200
    assert auths(swarm) == (FIRST, SECOND)


async def test_new_credentials_are_taken_with_defaults_sent_back(swarm: ApiSwarm) -> None:
    await create(swarm, FIRST)
    before = swarm.service().spec.task_template
    shown = await swarm.get("/services/web", insertDefaults="true")
    path = f"/services/web/update?version={swarm.service().version}"
    headers = {"X-Registry-Auth": SECOND}
    assert (await swarm.call("POST", path, json=shown["Spec"], headers=headers))[0] == 200
    after = swarm.service().spec.task_template
    assert auths(swarm) == (SECOND, FIRST)
    assert after.resources is before.resources is None


REFUSED = {
    "what is no base64": ("%%%", "", "invalid X-Registry-Auth: not a base64-encoded JSON object"),
    "credentials of a spec that never was": (
        "", "&registryAuthFrom=previous-spec", "service does not have a previous spec",
    ),
}  # fmt: skip


@pytest.mark.parametrize(("sent", "query", "message"), REFUSED.values(), ids=REFUSED)
async def test_refuses(swarm: ApiSwarm, sent: str, query: str, message: str) -> None:
    await create(swarm, FIRST)
    assert await update(swarm, sent, query) == (400, message)
    assert auths(swarm) == (FIRST, "")


ANSWERS = (
    "/services",
    "/services?status=true",
    "/services/web",
    "/services/web?insertDefaults=true",
    "/tasks",
    f"/tasks/{'web1'.ljust(25, '-')}",
)


async def test_credentials_are_in_no_answer_no_event_and_no_log(swarm: ApiSwarm) -> None:
    await create(swarm, FIRST)
    before = swarm.service()
    await update(swarm, SECOND)
    service = swarm.service()
    await swarm.add(task_of(service, 1))
    (task,) = swarm.store.state.tasks_of_service(service.id)
    assert service.previous_spec == before.spec
    assert task.spec.container_spec is not None
    assert task.spec.container_spec.registry_auth == SECOND
    answers = [await swarm.get(path) for path in ANSWERS]
    assert "PreviousSpec" in answers[2]
    told = list(events_of(Changed(old=before, new=service), swarm.store.state))
    shown = f"{json.dumps(answers)} {told} {service!r} {task!r}".lower()
    for word in (FIRST, SECOND, "first-secret", "registryauth", "registry_auth", "pulloptions"):
        assert word.lower() not in shown


# ---------------------------------------------------------------------------------------- digests

OLD, NEW = "/v1.29", "/v1.30"


async def test_an_old_client_has_the_digest_resolved_with_its_credentials(swarm: ApiSwarm) -> None:
    swarm.engine.digests[IMAGE] = f"{IMAGE}@{DIGEST}"
    assert (await create(swarm, FIRST, OLD))[1]["Warnings"] == []
    assert swarm.engine.resolved == [(IMAGE, FIRST)]
    shown = await swarm.get("/services/web")
    assert shown["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"] == f"{IMAGE}@{DIGEST}"


async def test_an_old_client_is_warned_where_no_registry_answers(swarm: ApiSwarm) -> None:
    (warning,) = (await create(swarm, prefix=OLD))[1]["Warnings"]
    assert warning.startswith(f"image {IMAGE} could not be accessed on a registry to record\nits")


async def test_other_clients_resolve_and_warn_by_themselves(swarm: ApiSwarm) -> None:
    for name, prefix in (("a", NEW), ("b", "")):
        body = service_body(name, image=IMAGE)
        _, answer = await swarm.call("POST", f"{prefix}/services/create", json=body)
        assert answer["Warnings"] == []
    assert swarm.engine.resolved == []


async def test_an_update_resolves_only_a_new_image_without_a_digest(swarm: ApiSwarm) -> None:
    await create(swarm)
    scaled = {"Mode": {"Replicated": {"Replicas": 3}}}
    assert await update(swarm, prefix=OLD, **scaled) == (200, {"Warnings": []})
    pinned = f"{IMAGE}@{DIGEST}"
    assert await update(swarm, prefix=OLD, image=pinned) == (200, {"Warnings": []})
    assert swarm.engine.resolved == []
    assert len((await update(swarm, prefix=OLD))[1]["Warnings"]) == 1
    assert swarm.engine.resolved == [(IMAGE, "")]


# ------------------------------------------------------------------------------------- revisions

OTHER_DIGEST = "sha256:" + "b" * 64
AMD64 = (Platform(architecture="amd64", os="linux"),)
AWAY = ImageLookup(warning="could not be resolved: the registry is away")


@pytest.fixture
async def pinning(swarm: ApiSwarm) -> ApiSwarm:
    """A swarm whose managers store revisions."""
    cluster = swarm.store.state.cluster()
    await swarm.store.propose([Update(object=replace(cluster, features=(ROLLOUTS,)))])
    swarm.engine.lookups[IMAGE] = ImageLookup(digest=DIGEST, platforms=AMD64)
    return swarm


def pinned(swarm: ApiSwarm, name: str = "web") -> PinnedImage:
    return swarm.service(name).revisions[-1].image


async def test_a_revision_records_digest_and_platforms_of_a_bare_tag(pinning: ApiSwarm) -> None:
    assert (await create(pinning))[1]["Warnings"] == []
    assert pinned(pinning) == PinnedImage(digest=DIGEST, platforms=AMD64)
    pinning.engine.lookups[IMAGE] = ImageLookup(digest=OTHER_DIGEST)
    await update(pinning, Mode={"Replicated": {"Replicas": 3}})
    assert pinned(pinning).digest == DIGEST
    await update(pinning, Mode={"Replicated": {"Replicas": 3}})
    assert pinned(pinning).digest == OTHER_DIGEST


@pytest.mark.parametrize("is_missing", [True, False])
async def test_only_an_image_that_is_nowhere_is_missing(
    pinning: ApiSwarm, *, is_missing: bool
) -> None:
    await create(pinning)
    pinning.engine.lookups["app:2"] = replace(AWAY, is_missing=is_missing)
    assert (await update(pinning, image="app:2"))[1]["Warnings"] == [AWAY.warning]
    assert pinned(pinning) == PinnedImage(missing=AWAY.warning if is_missing else "")


@pytest.mark.parametrize(
    "lookup",
    [AWAY, ImageLookup(digest=OTHER_DIGEST, is_cached=True, warning=f"cached {OTHER_DIGEST}")],
)
async def test_without_the_registry_a_tag_keeps_its_image_and_the_client_is_warned(
    pinning: ApiSwarm, lookup: ImageLookup
) -> None:
    await create(pinning)
    pinning.engine.lookups[IMAGE] = lookup
    template = {"ContainerSpec": {"Image": IMAGE, "Env": ["A=1"]}}
    (warning,) = (await update(pinning, TaskTemplate=template))[1]["Warnings"]
    assert DIGEST in warning
    assert (len(pinning.service().revisions), pinned(pinning).digest) == (2, DIGEST)


async def test_a_redeploy_is_refused_if_the_newest_image_of_its_tag_is_lost(
    pinning: ApiSwarm,
) -> None:
    await create(pinning)
    pinning.engine.lookups[IMAGE] = ImageLookup(warning="last tagged on m2", is_conflict=True)
    assert await update(pinning) == (409, "last tagged on m2")


async def test_new_services_do_not_all_wait_for_a_registry_that_is_away(pinning: ApiSwarm) -> None:
    pinning.engine.lookups[IMAGE] = AWAY
    for name in ("a", "b"):
        _, answer = await pinning.call("POST", "/services/create", json=service_body(name, IMAGE))
        assert answer["Warnings"][0].startswith(AWAY.warning)
        assert pinned(pinning, name) == PinnedImage()
    assert len(pinning.engine.resolved) == 1


async def test_a_create_does_not_wait_long_for_a_silent_registry(
    pinning: ApiSwarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("manager.api.service_images.CREATE_SECONDS_MAX", 0.01)
    pinning.engine.resolve_image = lambda _image, _auth: asyncio.Event().wait()
    status, answer = await create(pinning)
    assert status == 201
    assert "no response within" in answer["Warnings"][0]


async def test_the_leader_reads_a_tag_of_the_swarm_from_the_store(pinning: ApiSwarm) -> None:
    image = made("app:1")
    pinning.manager.known_images.catalog.take("m1", HeldImages(images=(image,)))
    await pinning.add(ImageTag(id=image.names[0], digest=image.manifest, is_from_manager=True))
    await create(pinning, image="app:1")
    assert (pinned(pinning).digest, pinning.engine.resolved) == (image.manifest, [])


async def test_nothing_is_resolved_with_a_pull_policy(pinning: ApiSwarm) -> None:
    await pinning.create(image=IMAGE, Labels={"swarmd.pull": "always"})
    assert (pinned(pinning), pinning.engine.resolved) == (PinnedImage(), [])


async def test_an_update_that_keeps_the_image_warns_of_a_tag_that_has_moved(
    pinning: ApiSwarm,
) -> None:
    await create(pinning)
    await pinning.add(ImageTag(id=IMAGE, digest=OTHER_DIGEST, is_from_manager=True))
    _, answer = await update(pinning, Labels={"sha": "abc"})
    assert f"{IMAGE} now refers to a different image" in answer["Warnings"][0]
    assert pinning.service().revisions[-1].image.digest == DIGEST
