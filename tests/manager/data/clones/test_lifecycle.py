"""Clones and rehearsals through the API, with all loops in virtual time."""

import random
from contextlib import asynccontextmanager, suppress

import pytest

from common.model.clone import Clone, ClonePhase
from common.model.node import NodeState
from common.model.service import Outcome, Service
from common.model.stack import STACK_LABEL
from common.releases.latest import pending_release
from common.services.jobs import last_run
from common.services.revisions import current_revision
from integration.support.exhaustive import IS_EXHAUSTIVE
from manager.data.clones import confinement, objects, requests, transitions
from manager.data.clones.volumes import FromBackup
from manager.services.stacks.history import history_of, services_of
from manager.store.changes import Create
from tests.support.cloning import RefusedError, service, site
from tests.support.restoring import is_running

REHEARSAL = "shop-rehearsal-1"
NAMES = ("db", "migrate", "web")
DIGESTS = {name: f"sha256:{name[-1] * 64}" for name in ("v1", "v2", "v3")}


def db(stack):
    return service(
        stack, "db", "db:1", Mounts=[{"Type": "volume", "Source": f"{stack}_data", "Target": "/d"}]
    )


def migrate(stack, image="exit:3"):
    spec = service(
        stack,
        "migrate",
        image,
        labels={"swarmd.migration": "true", "swarmd.depends-on": f"{stack}_db"},
    )
    spec["TaskTemplate"]["RestartPolicy"] = {"Condition": "none"}
    return spec


def web(stack, version="v1", **container):
    labels = {"swarmd.depends-on": f"{stack}_migrate:completed"}
    return service(stack, "web", f"web:1@{DIGESTS[version]}", labels=labels, **container)


def check(stack, image="exit:2", completions=1):
    spec = service(stack, "smoke", image, labels={"swarmd.rehearse.check": "true"})
    spec["TaskTemplate"]["RestartPolicy"] = {"Condition": "none"}
    return spec | {"Mode": {"ReplicatedJob": {"TotalCompletions": completions}}}


@asynccontextmanager
async def new_shop(seed=0):
    async with site(seed) as made:
        labels = {STACK_LABEL: "shop"}
        network = {"Name": "shop_default", "Driver": "overlay", "Labels": labels}
        await made.call("POST", "/networks/create", network)
        generated = {"Name": "shop_password", "SwarmdGenerated": {"Length": 32, "Stack": "shop"}}
        await made.call("POST", "/secrets/create", generated)
        config = await made.call(
            "POST", "/configs/create", {"Name": "shop_conf", "Data": "eA==", "Labels": labels}
        )
        used = {
            "ConfigID": config["ID"],
            "ConfigName": "shop_conf",
            "File": {"Name": "c", "UID": "0", "GID": "0"},
        }
        await made.deploy("shop", db("shop"), migrate("shop"), web("shop", Configs=[used]))
        await made.wait(40)
        await made.write("first")
        assert history_of(made.state, "shop")[-1].outcome is Outcome.SUCCEEDED
        yield made


@pytest.fixture
async def shop():
    async with new_shop() as made:
        yield made


def running(shop, stack):
    tasks = filter(is_running, shop.state.tasks.values())
    return {
        one.service_name.removeprefix(f"{stack}_")
        for one in tasks
        if one.service_labels[STACK_LABEL] == stack
    }


def production(shop):
    """All that is stored of the source, with versions, and its data."""
    state = shop.state
    tasks = [one.id for one in state.tasks.values() if one.service_name.startswith("shop_")]
    stored = (
        *services_of(state, "shop"),
        *objects.objects_of_stack(state, "shop"),
        *history_of(state, "shop"),
    )
    return stored, tasks, list(shop.rows("shop_data"))


async def cloned(shop, **body):
    clone = await shop.clone(**{"Name": "staging", **body})
    await shop.wait(60)
    return await shop.read(clone)


async def rehearsing(shop, **asked):
    clone = await shop.clone(Rehearsal=asked)
    await shop.wait(40, clone)
    return clone


async def rehearsed(shop, *specs, seconds=40, **asked):
    clone = await rehearsing(shop, **asked)
    await shop.deploy(clone["Name"], *specs, atomic="1")
    await shop.wait(seconds, clone)
    return await shop.read(clone)


async def end(shop, clone, **query):
    return await shop.call("POST", f"/swarmd/clones/{clone['ID']}/end", **query)


async def remove_services(shop, stack):
    for one in list(services_of(shop.state, stack)):
        await shop.call("DELETE", f"/services/{one.id}")


# ------------------------------------------------------------------------------------------ clones


async def test_a_clone_runs_the_release_on_a_copy_without_its_migration(shop):
    before = production(shop)
    clone = await cloned(shop)
    assert (clone["Phase"], clone["CopiedFrom"], clone["SourceRelease"]) == ("ready", "volumes", 1)
    assert shop.state.releases[clone["ReleaseID"]].outcome is Outcome.SUCCEEDED
    assert running(shop, "staging") == {"db", "web"}
    assert last_run(shop.state.service_named("staging_migrate")) is None
    assert shop.rows("staging_data") == shop.rows("shop_data") != []
    assert shop.parts("staging") == shop.parts("shop")
    secrets = {one.spec.data for one in shop.state.secrets.values()}
    assert (len(shop.state.secrets), len(secrets)) == (2, 1)
    assert shop.state.find_network("staging_default").spec.internal
    assert production(shop) == before
    assert (await shop.call("GET", "/swarmd/stacks/staging"))["Clone"] == clone
    assert await shop.call("GET", "/swarmd/clones") == [clone]


async def test_a_request_can_be_repeated(shop):
    path, key = "/swarmd/stacks/shop/clone", shop.new_id()
    answers = [await shop.call("POST", path, {"Rehearsal": {}}, id=key) for _ in range(2)]
    assert [one["Name"] for one in answers] == [REHEARSAL] * 2
    assert len(shop.state.clones) == len(shop.state.restores) == 1


REFUSED = {
    "an unknown source": ("none", {"Name": "x"}, "404 nothing found in stack"),
    "no name": ("shop", {}, "400 invalid stack name"),
    "the source's name": ("shop", {"Name": "shop", "Replace": True}, "400 .* needs another name"),
    "it in another case": ("shop", {"Name": "SHOP"}, "409 stack shop already exists"),
    "a name within the source's": ("shop", {"Name": "shop_eu"}, "409 .* could not be told"),
    "another stack": ("shop", {"Name": "blog_eu", "Replace": True}, "409 stack blog_eu already exists"),
    "a name around another's": ("shop", {"Name": "blog"}, "409 .* could not be told"),
    "the prefix of a service": ("shop", {"Name": "lone"}, "409 .* take over .* lone_one"),
    "a long name": ("shop", {"Name": "x" * 58}, "400 the service name .* longer than 63"),
    "a named rehearsal": ("shop", {"Name": "x", "Rehearsal": {}}, "400 a rehearsal takes neither"),
    "a writable bind": ("blog_eu", {"Name": "x"}, "(?s)400 .*service blog_eu_a can write to the host path"),
}  # fmt: skip


async def test_a_refused_request_changes_nothing(shop):
    bind = service(
        "blog_eu", "a", "a:1", Mounts=[{"Type": "bind", "Source": "/srv", "Target": "/srv"}]
    )
    bind["TaskTemplate"].pop("Networks")
    await shop.write_service("blog_eu", bind)
    await shop.create("lone_one")
    await shop.wait(20)
    await shop.world.abdicate()
    await shop.clock.advance(1)
    index = shop.state.index
    for source, body, message in REFUSED.values():
        with pytest.raises(RefusedError, match=message):
            await shop.clone(source, **body)
    assert shop.state.index == index


async def test_a_source_is_not_copied_during_a_release(shop):
    await shop.deploy("shop", web("shop", "v2"))
    with pytest.raises(RefusedError, match="409 release 2 of stack shop is in progress"):
        await shop.clone(Name="staging")


async def test_a_deploy_of_the_source_fails_the_copy_and_frees_its_name(shop):
    clone = await shop.clone(Name="staging")
    with pytest.raises(RefusedError, match="409 stack staging is being copied"):
        await shop.deploy("staging")
    await shop.deploy("shop", migrate("shop", "exit:1"))
    await shop.wait(20)
    found = await shop.read(clone)
    assert (found["Phase"], shop.parts("staging")) == ("failed", set())
    assert "was deployed or changed during the copy" in found["Error"]
    assert (await cloned(shop))["Phase"] == "ready"
    assert clone["ID"] not in shop.state.clones


async def test_a_migration_that_has_never_succeeded_is_not_marked_done(shop):
    await shop.deploy("shop", migrate("shop", "crash:1") | {"Name": "seed"})
    await shop.wait(20)
    await cloned(shop)
    assert current_revision(shop.state.service_named("staging_seed")).outcome is Outcome.FAILED
    assert last_run(shop.state.service_named("staging_migrate")) is None


@pytest.mark.parametrize("is_older", [False, True])
async def test_a_migration_runs_again_only_on_a_backup_that_lacks_it(shop, is_older):
    saved = shop.back_up()
    await shop.world.store.propose([Create(object=saved.record)])
    await shop.wait(1)
    await shop.deploy("shop", migrate("shop", "exit:4") if is_older else web("shop", "v2"))
    await shop.wait(40)
    await shop.write("second")
    draft = Clone(id=shop.new_id(), name="old", source="shop")
    backup = FromBackup(backup=saved.record, key_of=str)
    changes = requests.started(
        shop.state, draft, backup, shop.clock.now(), shop.new_id, replaces=False
    )
    await shop.world.store.propose(changes)
    await shop.wait(60)
    assert (shop.rows("old_data"), running(shop, "old")) == (["first shop_data 1"], {"db", "web"})
    assert bool(last_run(shop.state.service_named("old_migrate"))) == is_older
    assert "the data is older than the last deploy" in shop.state.clones[draft.id].warnings[0]


async def test_a_replace_refreshes_data_and_release_and_forgets_outbound(shop):
    await cloned(shop, AllowOutbound=True)
    await shop.deploy("staging", service("staging", "extra", "a:1"))
    await shop.deploy("shop", web("shop", "v2"))
    await shop.wait(40)
    await shop.write("second")
    with pytest.raises(RefusedError, match=r"409 .* is a clone of shop already"):
        await shop.clone(Name="staging")
    with pytest.raises(RefusedError, match="409 stack staging is a clone of shop"):
        await shop.clone((await cloned(shop, Name="other"))["Name"], Name="staging", Replace=True)
    clone = await cloned(shop, Replace=True)
    assert (clone["Phase"], clone["AllowOutbound"], clone["SourceRelease"]) == ("ready", False, 2)
    assert shop.rows("staging_data") == shop.rows("shop_data")
    assert running(shop, "staging") == {"db", "web"}
    assert transitions.image_of_service(shop.state.service_named("staging_web")) == DIGESTS["v2"]
    assert shop.state.find_network("staging_default").spec.internal
    assert [one.id for one in shop.state.clones.values() if one.name == "staging"] == [clone["ID"]]


@pytest.mark.parametrize("cause", ["the disk", "a deploy"])
async def test_a_failed_replace_leaves_the_old_clone_whole(shop, cause):
    old = await cloned(shop)
    await shop.write("second")
    before = list(services_of(shop.state, "staging")), list(shop.rows("staging_data"))
    if cause == "the disk":
        shop.agents.errors = dict.fromkeys(shop.state.nodes, "no space left on device")
    clone = await shop.clone(Name="staging", Replace=True, AllowOutbound=True)
    if cause == "a deploy":
        await shop.deploy("shop", web("shop", "v2"))
    await shop.wait(20)
    assert (await shop.read(clone))["Phase"] == "failed"
    await shop.wait(200)
    assert (list(services_of(shop.state, "staging")), shop.rows("staging_data")) == before
    assert (await shop.call("GET", "/swarmd/clones"), running(shop, "staging")) == (
        [old],
        {"db", "web"},
    )


async def test_a_replace_that_fails_to_install_stays_confined_and_can_be_repeated(shop):
    await cloned(shop, AllowOutbound=True)
    await shop.write("second")
    shop.agents.install_errors = {"staging_data": "Input/output error"}
    assert (await cloned(shop, Replace=True))["Phase"] == "failed"
    assert (running(shop, "staging"), shop.state.clone_named("staging").allows_outbound) == (
        set(),
        False,
    )
    assert shop.rows("staging_data")
    shop.agents.install_errors = {}
    assert (await cloned(shop, Replace=True))["Phase"] == "ready"
    assert (shop.rows("staging_data"), running(shop, "staging")) == (
        shop.rows("shop_data"),
        {"db", "web"},
    )


async def test_a_clone_lasts_while_anything_copied_is_left_also_without_its_source(shop):
    await cloned(shop)
    for stack in ("shop", "staging"):
        await shop.call("DELETE", f"/swarmd/stacks/{stack}")
        await remove_services(shop, stack)
    await shop.wait(200)
    assert shop.state.clone_named("staging")
    assert shop.rows("staging_data") == shop.rows("shop_data")
    for node_id in shop.state.nodes:
        shop.world.disks.remove(node_id, "staging_data")
    await shop.wait(200)
    assert not shop.state.volumes.named("staging_data")
    for path in ("/networks/staging_default", "/configs/staging_conf"):
        escape = service("staging", "escape", "a:1")
        escape["TaskTemplate"].pop("Networks")
        with pytest.raises(RefusedError, match="joins the network bridge"):
            await shop.call("POST", "/services/create", escape)
        await shop.call("DELETE", path)
        await shop.wait(1)
    assert shop.state.clone_named("staging") is None
    await shop.wait(200)
    assert (dict(shop.state.clones), shop.parts("staging")) == ({}, set())


async def test_a_rollback_of_a_clone_finds_no_release_of_an_earlier_stack_of_its_name(shop):
    bind = service("staging", "a", "a:1", Mounts=[{"Type": "bind", "Source": "/s", "Target": "/s"}])
    bind["TaskTemplate"].pop("Networks")
    earlier = await shop.deploy("staging", bind)
    await shop.wait(20)
    await remove_services(shop, "staging")
    assert shop.state.releases[earlier].outcome is Outcome.SUCCEEDED
    with pytest.raises(RefusedError, match="409 stack staging already exists"):
        await shop.clone(Name="staging")
    await shop.wait(80)
    await shop.clone(Name="staging")
    with pytest.raises(RefusedError, match="409 stack staging is being copied"):
        await shop.call("POST", "/swarmd/stacks/staging/rollback")
    await shop.wait(60)
    await shop.deploy("staging", web("staging", "v2"))
    await shop.wait(40)
    await shop.call("POST", "/swarmd/stacks/staging/rollback", to="1")
    await shop.wait(40)
    assert transitions.image_of_service(shop.state.service_named("staging_web")) == DIGESTS["v1"]
    assert earlier not in shop.state.releases
    for release in history_of(shop.state, "staging"):
        assert [one.name for one in release.members] == [f"staging_{one}" for one in NAMES]
        for member in release.members:
            restored = Service(id="new", spec=member.spec)
            confinement.check_write(shop.state, shop.state.networks, None, restored)


async def test_a_replace_leaves_no_release_that_had_the_open_networks(shop):
    await cloned(shop, AllowOutbound=True)
    await shop.deploy("staging", web("staging", "v2"))
    await shop.wait(40)
    earlier = {one.id for one in history_of(shop.state, "staging")}
    await cloned(shop, Replace=True)
    assert (len(earlier), earlier & set(shop.state.releases)) == (3, set())


# -------------------------------------------------------------------------------------- rehearsals

R = REHEARSAL
UNPLACEABLE = service(R, "new", "a:1")
UNPLACEABLE["TaskTemplate"]["Placement"] = {"Constraints": ["node.id==x"]}
FAILURES = {
    "a migration": ([migrate(R, "crash:1"), web(R, "v2")], "migrate"),
    "a new service": ([service(R, "new", "crash:1")], "3 attempts"),
    "no node": ([UNPLACEABLE], "no suitable node"),
    "a check": ([web(R, "v2"), check(R, "crash:1")], "smoke"),
    "a check that starts no task": ([check(R, completions=0)], "has not run"),
}


@pytest.mark.parametrize(("specs", "reason"), FAILURES.values(), ids=FAILURES)
async def test_a_rehearsal_fails_with_its_release_and_nothing_is_rolled_back(shop, specs, reason):
    before = production(shop)
    clone = await rehearsed(shop, *specs, seconds=100)
    assert (clone["Phase"], clone["Rehearsal"]["Outcome"]) == ("ready", "failed")
    assert reason in clone["Rehearsal"]["Reason"]
    assert history_of(shop.state, R)[-1].number == 3
    with pytest.raises(RefusedError, match=r"409 .* has not succeeded"):
        await shop.deploy("shop", rehearsal=clone["ID"])
    await end(shop, clone)
    await shop.wait(60)
    assert (shop.parts(R), production(shop)) == (set(), before)
    assert [
        one["Phase"] for one in (await shop.call("GET", "/swarmd/stacks/shop"))["Rehearsals"]
    ] == ["removed"]


async def test_a_success_times_its_jobs_and_admits_one_deploy_of_its_images(shop):
    clone = await rehearsed(shop, migrate(R, "exit:4000"), check(R), seconds=4040)
    assert clone["Rehearsal"]["Outcome"] == "succeeded"
    assert clone["Rehearsal"]["Migrations"] == [
        {"Service": f"{R}_smoke", "Seconds": pytest.approx(2, abs=0.5), "Check": True},
        {"Service": f"{R}_migrate", "Seconds": pytest.approx(4000, abs=0.5), "Check": False},
    ]
    assert (await end(shop, clone, reason="late"))["Rehearsal"]["Outcome"] == "succeeded"
    await shop.deploy("shop", migrate("shop", "exit:4000"), rehearsal=clone["ID"])
    assert (await shop.read(clone))["Rehearsal"]["DeployedAs"] == 2
    with pytest.raises(RefusedError, match="409 stack shop has changed since"):
        await shop.deploy("shop", rehearsal=clone["ID"])


@pytest.mark.parametrize("removes", [False, True])
async def test_a_change_of_the_source_fails_only_a_rehearsal_that_would_deploy(shop, removes):
    only = await shop.clone(Rehearsal={})
    await shop.wait(20, only)
    doomed = await shop.clone(Rehearsal={"Deploys": True, "Keep": True})
    await shop.wait(20, only, doomed)
    await shop.deploy(doomed["Name"], migrate(doomed["Name"], "exit:4000"))
    await (remove_services(shop, "shop") if removes else shop.deploy("shop", web("shop", "v2")))
    await shop.wait(2, only, doomed)
    assert (await shop.read(only))["Rehearsal"]["Outcome"] == "pending"
    assert "stack shop has changed since" in (await shop.read(doomed))["Rehearsal"]["Reason"]
    await shop.wait(60)
    assert shop.parts(doomed["Name"]) == set()


async def test_the_real_release_cannot_use_another_image(shop):
    clone = await rehearsed(shop, web(R, "v2"))
    release = (await shop.call("POST", "/swarmd/stacks/shop/deploy", rehearsal=clone["ID"]))["ID"]
    for spec in (web("shop", "v3"), service("shop", "new", "a:1")):
        with pytest.raises(
            RefusedError, match=r"409 .* would get an image that rehearsal .* has not run"
        ):
            await shop.write_service("shop", spec, release)
    await shop.write_service("shop", web("shop", "v2"), release)


async def test_a_client_cannot_end_a_rehearsal_as_a_success_or_try_twice(shop):
    clone = await rehearsing(shop)
    await shop.deploy(R, migrate(R, "exit:100"))
    with pytest.raises(RefusedError, match=r"409 .* tries one deploy"):
        await shop.deploy(R, web(R))
    assert (await end(shop, clone))["Rehearsal"]["Outcome"] == "failed"


async def test_a_kept_failure_outlives_its_client_and_expires(shop):
    clone = await rehearsed(shop, migrate(R, "crash:1"), Keep=True)
    assert (await end(shop, clone))["Rehearsal"]["ExpiresAt"]
    await shop.clock.advance(transitions.KEPT_SECONDS - 100)
    assert running(shop, R) == {"db", "web"}
    await shop.wait(200)
    assert shop.parts(R) == set()


async def test_renewals_do_not_extend_the_deadline(shop, monkeypatch):
    monkeypatch.setattr(transitions, "DEADLINE_SECONDS", 360.0)
    clone = await rehearsed(shop, migrate(R, "exit:4000"), seconds=400)
    assert "has not ended after 0.1 hours" in clone["Rehearsal"]["Reason"]
    assert shop.parts(R) == set()


@pytest.mark.parametrize("client", ["swarmctl", "docker"])
async def test_stack_rm_removes_a_kept_rehearsal_with_its_volumes(shop, client):
    await rehearsed(shop, migrate(R, "crash:1"), Keep=True)
    if client == "swarmctl":
        await shop.call("DELETE", f"/swarmd/stacks/{R}")
    else:
        await remove_services(shop, R)
    await shop.wait(60)
    assert shop.parts(R) == set()


async def test_rehearsals_run_side_by_side_and_the_last_ten_stay_with_their_source(shop):
    clones = [await shop.clone(Rehearsal={}) for _ in range(requests.REHEARSALS_MAX)]
    with pytest.raises(RefusedError, match="409 stack shop has 8 rehearsals already"):
        await shop.clone(Rehearsal={})
    await shop.wait(40, *clones)
    assert all(running(shop, one["Name"]) == {"db", "web"} for one in clones)
    await shop.wait(100)
    for _ in range(4):
        await shop.clone(Rehearsal={})
    await shop.wait(200)
    found = (await shop.call("GET", "/swarmd/stacks/shop"))["Rehearsals"]
    assert [one["Name"] for one in found] == [f"shop-rehearsal-{n}" for n in range(3, 13)]
    assert {one["Rehearsal"]["Reason"] for one in found} == {"its client stopped responding"}
    await remove_services(shop, "shop")
    await shop.wait(100)
    assert not shop.state.clones


async def test_the_name_of_a_rehearsal_leaves_room_for_its_services(shop):
    stack = "a_" + "b" * 38
    spec = service(stack, "c" * 20, "a:1")
    spec["TaskTemplate"].pop("Networks")
    await shop.write_service(stack, spec)
    clone = await shop.clone(stack, Rehearsal={})
    await shop.wait(20, clone)
    assert clone["Name"] == "a-bbbbbbbbbbbbbbbb-rehearsal-1"
    assert running(shop, clone["Name"]) == {"c" * 20}


@pytest.mark.parametrize("seed", range(30 if IS_EXHAUSTIVE else 9))
async def test_nothing_is_left_and_the_source_is_unchanged_whatever_dies(seed):
    rng = random.Random(seed)
    async with new_shop(seed) as shop:
        before, victim = production(shop), rng.choice(["client", "leader", "node"])
        node_id = next(iter(shop.state.volumes.named("shop_data"))).node_id
        dies_after, store = shop.state.index + rng.randrange(1, 110), shop.world.store
        has_died, tried = False, rng.choice(["exit:2", "crash:2"])
        clone = await shop.clone(Rehearsal={})
        for _ in range(1200):
            if store.state.index >= dies_after and not has_died:
                has_died = True
                if victim == "client":
                    break
                if victim == "leader":
                    await shop.world.lead()
                else:
                    await shop.world.change_node(node_id, state=NodeState.DOWN)
            await _step_of_client(shop, clone, tried)
            if shop.state.clones[clone["ID"]].phase is ClonePhase.REMOVED:
                break
            await shop.clock.advance(rng.choice([0.0, 0.01, 0.1, 1.0]))
        await shop.wait(100)
        if victim == "node":
            await shop.world.change_node(node_id, state=NodeState.READY)
        await shop.wait(200)
        record = shop.state.clones[clone["ID"]]
        assert (record.phase, shop.parts(R), dict(shop.state.restores)) == (
            ClonePhase.REMOVED,
            set(),
            {},
        )
        after = production(shop)
        assert after == before or (
            victim == "node" and (after[0], after[2]) == (before[0], before[2])
        )
        expected = Outcome.SUCCEEDED if tried == "exit:2" else Outcome.FAILED
        assert record.rehearsal.outcome in (
            expected,
            expected if victim == "leader" else Outcome.FAILED,
        )


async def _step_of_client(shop, clone, image):
    record = shop.state.clones[clone["ID"]]
    with suppress(RefusedError):
        if record.rehearsal.outcome is not Outcome.PENDING:
            await end(shop, clone)
        elif shop.clock.now() > record.updated_at + 10:
            await shop.call("POST", f"/swarmd/clones/{clone['ID']}/renew")
        elif (
            record.phase is ClonePhase.READY
            and not pending_release(shop.state, R)
            and not record.rehearsal.release_id
        ):
            await shop.deploy(R, migrate(R, image), web(R, "v2"))


async def test_the_logs_of_a_clone_keep_their_owner_when_it_is_replaced(shop):
    first = await cloned(shop)
    await cloned(shop, Replace=True)
    assert shop.state.clone_named("staging").id != first["ID"]
    owners = {
        (task.service_labels[STACK_LABEL], task.log_owner) for task in shop.state.tasks.values()
    }
    assert owners == {("shop", ""), ("staging", first["ID"])}
