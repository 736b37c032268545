"""Checks, and what a rehearsal shares with its deploy, against a real API with a stand-in for images."""

# ruff: noqa: F811 - the fixture shop
import asyncio
import json
from dataclasses import replace

import pytest

from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.compose import build
from cli.swarmctl.compose.faults import FaultyFileError
from cli.swarmctl.compose.rehearsal_plan import RehearsalPlanner, RehearsalTags
from cli.swarmctl.compose.run import Options, Planner, Waiting, deploy
from cli.swarmctl.compose.selection import planner_for
from cli.swarmctl.errors import FailureError
from cli.swarmctl.service_images import with_tag
from common.images.reference import is_rehearsal_tag
from common.model.clone import Clone, ClonePhase
from common.model.service import Outcome
from common.services.revisions import current_revision
from tests.cli.swarmctl.compose.conftest import SERVICE
from tests.cli.swarmctl.compose.test_settings import shop  # noqa: F401 - a fixture

OLD, NEW, LATER = (f"sha256:{digit * 64}" for digit in "123")
CHECK = {"image": "a:1", "deploy": {"labels": {"swarmd.rehearse.check": "true"}}}
SMOKE = "  smoke: {image: a, deploy: {labels: {swarmd.rehearse.check: '%s'}}}\n"


class Images:
    """The tags of a swarm. The id of an image is its digest, and each build is NEW."""

    def __init__(self, monkeypatch):
        self.tags = {"a:1": OLD}
        get, post, delete = Client.get, Client.post, Client.delete

        def get_image(client, path, /, **query):
            _, kind, rest = path.split("/", 2) if path.count("/") > 1 else ("", "", "")
            name = rest.removesuffix("/json")
            if kind == "images":
                return {"Id": name, "SwarmdManifest": name, "Architecture": "amd64", "Os": "linux"}
            if kind != "distribution":
                return get(client, path, **query)
            if name not in self.tags:
                raise ApiError(404, "not found")
            return {"Descriptor": {"digest": self.tags[name]}}

        def post_tag(client, path, /, *body, **query):
            if not path.endswith("/tag"):
                return post(client, path, *body, **query)
            self.tags[with_tag(f"{query['repo']}:{query['tag']}")] = path.split("/")[2]
            return None

        def untag(client, path, /, **query):
            if not path.startswith("/images/"):
                return delete(client, path, **query)
            return self.tags.pop(path.removeprefix("/images/"))

        def build_image(_client, wanted, _display):
            self.tags |= dict.fromkeys(map(with_tag, wanted.tags), NEW)
            return NEW

        monkeypatch.setattr(Client, "get", get_image)
        monkeypatch.setattr(Client, "post", post_tag)
        monkeypatch.setattr(Client, "delete", untag)
        monkeypatch.setattr(build, "build_image", build_image)


@pytest.fixture
def images(monkeypatch):
    return Images(monkeypatch)


@pytest.fixture
def planned(shop, folder, images):
    async def planned(services, top=None, kind=RehearsalPlanner, **options):
        project = folder.load(json.dumps({"services": services, **(top or {})}))
        planner = await asyncio.to_thread(kind, shop.client, project, Options(**options))
        return planner, await asyncio.to_thread(planner.checked_plan)

    return planned


async def deployed(shop, planner, checked):
    await asyncio.to_thread(deploy, shop.client, planner, Waiting(waits=False), checked)
    specs = [one.spec for one in shop.state.services.values()]
    return {one.name: one.task_template.container_spec.image for one in specs}


def images_of(stack):
    return {
        name: one["TaskTemplate"]["ContainerSpec"]["Image"] for name, one in stack.services.items()
    }


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("    depends_on: [smoke]\n" + SMOKE % "True", "depends on smoke, which is a check"),
        (SMOKE % "yes", "must be true or false"),
        ("    labels: {swarmd.rehearse.check: 'true'}\n", "move it to deploy.labels"),
    ],
)
def test_a_check_that_would_reach_production_is_refused(folder, text, message):
    [fault] = folder.faults(SERVICE + text)
    assert message in fault


def test_compose_up_does_not_start_a_check_by_name(folder):
    project = folder.load(SERVICE + SMOKE % "true")
    with pytest.raises(FailureError, match="compose run smoke"):
        planner_for(Client("unix:///nowhere", {}), project, Options(), {"smoke"}, alone=False)


@pytest.mark.parametrize("kind", [Planner, RehearsalPlanner])
async def test_a_real_plan_lacks_checks_and_what_only_they_use(planned, kind):
    smoke = {**CHECK, "networks": ["default", "test"], "configs": ["cases"]}
    top = {"networks": {"test": {}}, "configs": {"cases": {"content": "x"}}}
    _, (_, plan) = await planned({"web": {"image": "a:1"}, "smoke": smoke}, top, kind)
    assert [step.name for step in plan.steps] == ["shop_default", "shop_web"]


async def test_a_rehearsal_has_its_checks_as_jobs_that_run_once(planned):
    planner, (stack, _) = await planned({"web": {"image": "a:1"}, "smoke": CHECK})
    spec = planner.rehearsed_stack(stack).services["shop_smoke"]
    assert list(spec["Mode"]) == ["ReplicatedJob"]
    assert spec["TaskTemplate"]["RestartPolicy"] == {"Condition": "none"}


@pytest.mark.parametrize("resolve", ["always", "changed", "never"])
async def test_tags_and_files_that_change_after_the_plan_are_not_deployed(
    shop,
    planned,
    images,
    folder,
    resolve,
):
    (folder.path / "key").write_text("rehearsed")
    web, top = {"image": "a:1", "secrets": ["key"]}, {"secrets": {"key": {"file": "key"}}}
    planner, checked = await planned({"web": web}, top, resolve=resolve)
    images.tags["a:1"] = LATER
    (folder.path / "key").write_text("changed")
    assert images_of(planner.rehearsed_stack(checked[0])) == {"shop_web": f"a:1@{OLD}"}
    assert await deployed(shop, planner, checked) == {"shop_web": f"a:1@{OLD}"}
    assert [one.spec.data for one in shop.state.secrets.values()] == [b"rehearsed"]


@pytest.mark.parametrize(("tag", "image"), [(OLD, "a:1"), (LATER, f"a:1@{OLD}")])
async def test_an_unchanged_service_gets_a_digest_only_if_its_tag_moves(
    shop, planned, images, tag, image
):
    await shop.deploy()
    revision = current_revision(shop.service)
    revision = replace(revision, image=replace(revision.image, digest=OLD))
    await shop.store(replace(shop.service, revisions=(revision,)))
    web = {
        "image": "a:1",
        "volumes": ["data:/data"],
        "deploy": {"labels": {"swarmd.route": "shop.test:80"}},
    }
    planner, checked = await planned({"web": web}, {"volumes": {"data": {}}}, resolve="never")
    assert not planner.has_changes(checked[1])
    images.tags["a:1"] = tag
    assert await deployed(shop, planner, checked) == {"shop_web": image}


@pytest.mark.parametrize("keys", [{"image": "unknown:1"}, {"image": "a:1", "pull_policy": "never"}])
async def test_an_image_without_a_digest_gets_a_warning(planned, capsys, keys):
    await planned({"web": keys})
    assert (
        "shop_web may get another image than the one that is rehearsed" in capsys.readouterr().err
    )


async def test_a_build_gets_its_tags_only_when_the_real_release_starts(shop, planned, images):
    images.tags["shop-web:latest"] = OLD
    before = dict(images.tags)
    services = {
        "web": {"build": {"context": ".", "tags": ["a:1"]}},
        "migrate": {"image": "shop-web"},
    }
    planner, checked = await planned(services, builds="always")
    own = planner.own_tags.of("shop-web")
    assert set(images_of(planner.rehearsed_stack(checked[0])).values()) == {f"{own}@{NEW}"}
    planner.rehearsal_id = "f" * 26
    with pytest.raises(ApiError, match="not found"):
        await deployed(shop, planner, checked)
    assert images.tags == before | {own: NEW}

    planner.rehearsal_id, images.tags[own] = "", LATER
    assert set((await deployed(shop, planner, checked)).values()) == {f"shop-web:latest@{NEW}"}
    assert images.tags["shop-web:latest"] == images.tags["a:1"] == NEW


async def test_a_build_that_cannot_be_tagged_fails_the_release_at_once(shop, planned, monkeypatch):
    def refuse(*_):
        raise ApiError(404, "No such image")

    planner, checked = await planned({"web": {"build": "."}}, builds="always")
    monkeypatch.setattr(RehearsalPlanner, "_tag", refuse)
    with pytest.raises(FailureError, match="No such image"):
        await deployed(shop, planner, checked)
    assert [one.outcome for one in shop.state.releases.values()] == [Outcome.FAILED]


def test_a_rehearsal_tag_is_valid_unique_and_in_the_same_repository():
    tags, others = (RehearsalTags(Client("unix:///nowhere", {})) for _ in range(2))
    short, long = tags.of("registry.test:5000/a/b"), tags.of("a:" + "1" * 128)
    assert short.startswith("registry.test:5000/a/b:latest-rehearsal-")
    assert len(long) == len("a:") + 128
    assert all(map(is_rehearsal_tag, (short, long)))
    assert tags.of("a") == tags.of("a:latest") != others.of("a")


@pytest.mark.parametrize(
    ("keys", "hint"),
    [
        ({"deploy": {"labels": {"swarmd.route": "shop.test:80"}}}, "give it another host name"),
        ({"ports": ["8080:80"]}, "give it another port"),
    ],
)
async def test_a_clone_is_not_advised_to_take_from_production(shop, folder, planned, keys, hint):
    services = {"web": {"image": "a:1", **keys}}
    await deployed(shop, *await planned(services, kind=Planner))
    project = folder.load(json.dumps({"services": services}), name="copy")
    clone = {"Source": "shop", "AllowOutbound": False}
    with pytest.raises(FaultyFileError, match=hint) as caught:
        await asyncio.to_thread(
            lambda: Planner(shop.client, project, Options(), clone).checked_plan()
        )
    assert "remove" not in str(caught.value)


async def test_files_for_a_clone_build_and_mount_only_its_own_names(shop, folder, images):
    services = {
        "web": {"image": "a:1", "build": {"context": ".", "tags": ["a:2"]}, "volumes": ["data:/d"]},
        "migrate": {"image": "a:1"},
    }
    files = json.dumps({"services": services, "volumes": {"data": {"name": "rows"}}})
    project, clone = folder.load(files, name="copy"), {"Source": "shop", "AllowOutbound": False}
    stack, _ = await asyncio.to_thread(
        lambda: Planner(shop.client, project, Options(builds="always"), clone).plan()
    )
    assert images.tags == {"a:1": OLD, "copy-web:latest": NEW}
    assert set(images_of(stack).values()) == {f"copy-web:latest@{NEW}"}
    [mount] = stack.services["copy_web"]["TaskTemplate"]["ContainerSpec"]["Mounts"]
    assert (mount["Source"], stack.networks["copy_default"]["Internal"]) == ("copy_rows", True)


async def test_a_plan_and_a_deploy_warn_of_a_clone_without_services(shop):
    assert "clone" not in (await shop.plan())[1]
    await shop.swarm.add(Clone(id="c", name="shop", source="live", phase=ClonePhase.READY))
    for _, warnings in (await shop.plan(), await shop.deploy()):
        assert warnings.count("still an isolated clone of live") == 1
        assert "`swarmctl stack rm shop`" in warnings
    assert "isolated clone" not in (await shop.plan())[1]
