"""Releases of a stack with all loops in virtual time: outcome, fencing, history, rollbacks and killed clients."""

import random
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import pytest

from common.errors import ConflictError, InvalidInputError, StaleVersionError
from common.ids import id_source
from common.model.container_spec import ContainerSpec, Mount, MountType
from common.model.policies import FailureAction, RestartCondition, RestartPolicy, UpdateConfig
from common.model.service import Global, Outcome, Replicated, ReplicatedJob, ServiceSpec
from common.model.stack import STACK_LABEL, Release
from common.services.revisions import current_revision
from integration.support.exhaustive import IS_EXHAUSTIVE
from manager.orchestrator import transitions
from manager.orchestrator.slots import is_running
from manager.orchestrator.spec_changes import image_of
from manager.routes.claims import served_routes
from manager.services.stacks import history, promotion, releases
from manager.services.stacks.loop import EMPTY_STACK_SECONDS, LEASE_SECONDS
from manager.store.changes import Create, Delete, Update
from tests.support.builders import secret, template, template_with
from tests.support.world import steady, world

OK, FAILED, SUPERSEDED = Outcome.SUCCEEDED, Outcome.FAILED, Outcome.SUPERSEDED
DEADLINE = {"swarmd.update.deadline": "60s"}
BAD_IMAGES = ("crash:1", "missing", "hang", "unhealthy:3")


def spec(name, image, replicas=2, *, labels=None, action=FailureAction.PAUSE, **task):
    return ServiceSpec(
        name=name,
        labels={STACK_LABEL: "shop", **DEADLINE, **(labels or {})},
        task_template=template(image, **task),
        mode=Global() if replicas is None else Replicated(replicas=replicas),
        update_config=UpdateConfig(parallelism=1, failure_action=action),
    )


class Shop:
    """The clients of the stack "shop"; they write what the API would."""

    def __init__(self, made):
        self.world, self.new_id = made, id_source(made.rng)
        self.advance = made.clock.advance

    async def commit(self, decide):
        for _ in range(20):
            with suppress(StaleVersionError):
                return await self.world.store.propose(
                    decide(self.world.state, self.world.clock.now())
                )
        raise AssertionError("the stack is never at rest")

    async def start(self, *, to=0, **kind):
        draft = Release(id=self.new_id(), stack="shop", number=0, **kind)
        await self.commit(
            lambda state, now: releases.started(state, draft, now, self.new_id, to=to)
        )
        return draft.id

    async def write(self, release_id, wanted):
        def decide(state, now):
            old = state.service_named(wanted.name)
            if old is None:
                change = Create(object=transitions.created(self.new_id(), wanted, now))
            else:
                tasks = state.tasks_of_service(old.id)
                change = Update(object=transitions.updated(old, wanted, tasks, now, redeploys=True))
            return releases.recorded(state, release_id, [change], now) if release_id else [change]

        await self.commit(decide)

    async def prune(self, release_id, name):
        change = Delete(table="service", id=self.world.state.service_named(name).id)
        await self.commit(lambda state, now: releases.recorded(state, release_id, [change], now))

    async def submit(self, release_id):
        await self.commit(lambda state, _: releases.submitted(state, release_id))

    async def deploy(self, *specs, atomic=False, prunes=(), seconds=200):
        release_id = await self.start(is_atomic=atomic)
        for name in prunes:
            await self.prune(release_id, name)
        for one in specs:
            await self.write(release_id, one)
        await self.submit(release_id)
        await self.advance(seconds)

    async def roll_back(self, to=0):
        await self.start(is_rollback=True, to=to)
        await self.advance(200)

    @property
    def history(self):
        return history.history_of(self.world.state, "shop")

    def outcomes(self):
        return [one.outcome for one in self.history]

    def running(self):
        """The images of all running tasks, by service."""
        found = {}
        for task in filter(is_running, self.world.state.tasks.values()):
            found.setdefault(task.service_name, []).append(task.spec.container_spec.image)
        return found

    def task_ids(self):
        return {task.id for task in self.world.state.tasks.values() if is_running(task)}


@asynccontextmanager
async def new_shop(seed=0):
    async with world(seed=seed, nodes=("n1", "n2")) as made:
        await made.upgrade()
        yield Shop(made)


@pytest.fixture
async def shop():
    """With one good release."""
    async with new_shop() as made:
        await made.deploy(spec("a", "v1"), spec("b", "v1"))
        yield made


V1 = {"a": ["v1"] * 2, "b": ["v1"] * 2}
ONCE = RestartPolicy(condition=RestartCondition.NONE)
NEW_SERVICES = {
    "runs": (spec("c", "v1"), OK, ""),
    "has no replicas": (spec("c", "missing", 0), OK, ""),
    "is global": (spec("c", "v1", None), OK, ""),
    "runs once": (spec("c", "exit:1", restart=ONCE), OK, ""),
    "starts slowly": (spec("c", "starts:50"), OK, ""),
    "fails its only run": (spec("c", "crash:1", restart=ONCE), FAILED, "its task failed"),
    "crashes": (spec("c", "crash:1"), FAILED, "(3 attempts)"),
    "crashes on every node": (spec("c", "crash:1", None), FAILED, "(3 attempts)"),
    "has no image": (spec("c", "missing"), FAILED, "No such image"),
    "hangs": (spec("c", "hang"), FAILED, "no progress for 60 seconds: a task is still preparing"),
    "has no node": (spec("c", "v1", constraints=["node.id==x"]), FAILED, "no suitable node"),
    "covers no node": (spec("c", "v1", None, constraints=["node.id==x"]), FAILED, "it has no task"),
    "is scaled beyond the nodes": (spec("a", "v1", 2, constraints=["node.id==x"]), FAILED, "no suitable node"),
}  # fmt: skip


@pytest.mark.parametrize(("service", "outcome", "reason"), NEW_SERVICES.values(), ids=NEW_SERVICES)
async def test_the_leader_records_the_outcome_without_a_client(shop, service, outcome, reason):
    await shop.deploy(service)
    assert shop.outcomes() == [OK, outcome]
    assert reason in shop.history[-1].reason
    assert shop.history[-1].failed_service == (service.name if reason else "")


async def test_a_deploy_without_changes_writes_no_service(shop):
    before = dict(shop.world.state.services)
    await shop.deploy(spec("a", "v1"), spec("b", "v1"), seconds=1)
    assert dict(shop.world.state.services) == before
    assert (shop.outcomes(), shop.history[-1].is_unchanged) == ([OK, OK], True)


async def test_an_unchanged_service_that_still_rolls_out_is_not_a_success(shop):
    await shop.deploy(spec("a", "hang"), seconds=5)
    await shop.deploy(spec("a", "hang"))
    assert shop.outcomes() == [OK, SUPERSEDED, FAILED]


async def test_the_writes_of_a_superseded_release_are_refused_also_if_decided_before(shop):
    first = await shop.start()
    state, now = shop.world.state, shop.world.clock.now()
    service = transitions.created("late", spec("c", "v2"), now)
    late = releases.recorded(state, first, [Create(object=service)], now)
    late_secret = [Create(object=secret()), releases.fence(state, first)]
    await shop.start()
    for changes in (late, late_secret):
        with pytest.raises(StaleVersionError):
            await shop.world.store.propose(changes)
    with pytest.raises(releases.ReleaseEndedError, match="superseded by release 3"):
        await shop.write(first, spec("a", "v2"))


async def test_a_silent_client_is_noticed_also_across_a_leader_change(shop):
    await shop.write(await shop.start(is_atomic=True), spec("a", "v2"))
    await shop.advance(LEASE_SECONDS - 1)
    await shop.world.lead()
    await shop.advance(LEASE_SECONDS - 1)
    assert shop.outcomes() == [OK, Outcome.PENDING]
    await shop.advance(60)
    assert (shop.outcomes(), shop.running()) == ([OK, FAILED, OK], V1)
    assert "stopped responding" in shop.history[1].reason


@pytest.mark.parametrize("action", FailureAction)
async def test_an_atomic_release_is_undone_whatever_the_failure_action(shop, action):
    await shop.deploy(spec("a", "v1"), spec("b", "v1"), spec("c", "v1"), spec("d", "v1"))
    before = {one.spec.name: one.spec for one in shop.world.state.services.values()}
    changed = (
        spec("a", "v2"),
        spec("b", "crash:1", action=action),
        spec("d", "v1", 3, labels={"x": "y"}),
    )
    await shop.deploy(*changed, spec("e", "v2"), prunes=["c"], atomic=True)
    assert shop.outcomes() == [OK, OK, FAILED, OK]
    assert {one.spec.name: one.spec for one in shop.world.state.services.values()} == before
    assert shop.running() == {name: ["v1"] * 2 for name in "abcd"}


@pytest.mark.parametrize("is_renamed", [False, True])
async def test_a_rollback_returns_a_route_to_its_previous_service(shop, is_renamed):
    def owner():
        return served_routes(shop.world.state, "shop.test")[""][0].spec.name

    route = {"swarmd.route": "shop.test:80"}
    await shop.deploy(spec("a", "v1"), spec("b", "v1", labels=route))
    if is_renamed:
        await shop.deploy(spec("a", "v1"), spec("c", "v1", labels=route), prunes=["b"])
    else:
        await shop.deploy(spec("b", "v1"), spec("a", "v1", labels=route))
    assert owner() == ("c" if is_renamed else "a")
    await shop.roll_back()
    assert (owner(), shop.outcomes()) == ("b", [OK] * 4)


async def test_a_rollback_leaves_the_tasks_of_unchanged_services(shop):
    before = shop.task_ids()
    await shop.deploy(spec("a", "v1"), spec("b", "v1"), spec("c", "hang"), atomic=True)
    assert (shop.outcomes(), shop.task_ids()) == ([OK, FAILED, OK], before)


@pytest.mark.parametrize("atomic", [True, False])
async def test_an_atomic_release_is_undone_when_its_successor_fails(shop, atomic):
    await shop.deploy(spec("a", "v2"), spec("b", "hang"), spec("c", "v2"), atomic=True, seconds=30)
    await shop.deploy(spec("b", "crash:1"), atomic=atomic)
    assert (shop.outcomes(), shop.running()) == ([OK, SUPERSEDED, FAILED, OK], V1)


async def test_a_first_atomic_release_that_fails_leaves_nothing():
    async with new_shop() as shop:
        await shop.deploy(spec("a", "v1"), spec("b", "crash:1"), atomic=True, seconds=50)
        assert (shop.outcomes(), shop.running()) == ([FAILED, OK], {})
        await shop.advance(EMPTY_STACK_SECONDS)
        assert (dict(shop.world.state.stacks), dict(shop.world.state.releases)) == ({}, {})


async def test_a_rollback_does_not_return_to_the_removal_of_a_first_release():
    async with new_shop() as shop:
        await shop.deploy(spec("a", "crash:1"), atomic=True, seconds=50)
        await shop.write("", spec("a", "v1"))
        await shop.advance(30)
        assert shop.outcomes() == [FAILED, OK]
        with pytest.raises(InvalidInputError, match="no earlier release that succeeded"):
            await shop.roll_back()
        with pytest.raises(InvalidInputError, match="has no services in release 2"):
            await shop.roll_back(to=2)
        assert shop.running() == {"a": ["v1"] * 2}


async def test_what_other_clients_have_deployed_becomes_the_baseline():
    async with new_shop() as shop:
        await shop.write("", spec("a", "v1"))
        await shop.advance(30)
        await shop.deploy(spec("a", "crash:1"), atomic=True)
        assert (shop.outcomes(), shop.running()) == ([OK, FAILED, OK], {"a": ["v1"] * 2})
        await shop.write("", spec("a", "v2"))
        await shop.advance(60)
        await shop.deploy(spec("a", "v3"))
        await shop.write("", spec("a", "v3", 3))
        await shop.deploy(spec("a", "crash:1"), atomic=True)
        assert [one.number for one in shop.history if one.message == releases.BASELINE] == [1, 4]
        assert shop.running() == {"a": ["v3"] * 3}
        await shop.roll_back(to=4)
        assert shop.running() == {"a": ["v2"] * 2}


async def test_a_stack_that_another_client_removes_does_not_come_back(shop):
    await shop.deploy(spec("a", "hang"), atomic=True, seconds=5)
    await shop.commit(lambda state, _: [Delete(table="service", id=key) for key in state.services])
    await shop.advance(EMPTY_STACK_SECONDS + 5)
    assert (dict(shop.world.state.services), shop.history) == ({}, [])


async def test_a_rollback_skips_failed_and_unchanged_releases_and_is_not_repeated(shop):
    for image in ("crash:1", "v2", "v2"):
        await shop.deploy(spec("a", image))
    await shop.roll_back()
    assert (shop.running(), shop.history[-1].previous) == (V1, 1)
    with pytest.raises(InvalidInputError, match="already rolled back to release 1"):
        await shop.roll_back()
    with pytest.raises(InvalidInputError, match="did not succeed in release 2"):
        await shop.roll_back(to=2)


async def test_the_last_good_release_outlives_the_limits_of_both_histories(shop):
    for number in range(14):
        await shop.deploy(
            spec("a", f"v{number + 2}"), spec("b", f"crash:0.{number + 1}"), seconds=40
        )
    assert [one.number for one in shop.history] == [1, *range(6, 16)]
    assert len(shop.world.state.releases) == 11
    await shop.roll_back()
    assert (shop.outcomes()[-1], shop.running()) == (OK, V1)


async def test_a_rollback_waits_for_no_promotion(shop):
    canary = {"swarmd.update.canary": "1"}
    await shop.deploy(spec("a", "v1", labels=canary))
    for number in range(12):
        await shop.write("", spec("a", f"v{number + 2}"))
        await shop.advance(30)
    await shop.roll_back(to=2)
    assert (shop.outcomes()[-1], shop.running()) == (OK, V1)


async def test_a_rollback_needs_the_secrets_of_its_release(shop):
    key = secret()
    await shop.world.store.propose([Create(object=key)])
    await shop.deploy(replace(spec("a", ""), task_template=template_with(key)))
    release_id = await shop.start(is_atomic=True)
    assert history.needed_ids(shop.world.state, history.last_good(shop.history)) == {"key"}
    await shop.write(release_id, spec("a", "v2"))
    await shop.write(release_id, spec("b", "v2"))
    await shop.world.store.propose([Delete(table="secret", id="key")])
    await shop.advance(200)
    assert shop.history[-1].reason == "service a: its secret key has been removed"
    assert shop.running() == {"a": ["v2"] * 2, "b": ["v1"] * 2}
    with pytest.raises(InvalidInputError, match="cannot return to release 2: service a"):
        await shop.roll_back()


async def test_large_specs_are_restored_from_the_revisions_of_their_services(shop, monkeypatch):
    monkeypatch.setattr(history, "SPECS_BYTES_MAX", 10)
    await shop.deploy(spec("a", "v2"))
    assert [one.spec for one in shop.history[-1].members] == [None, None]
    await shop.deploy(spec("a", "crash:1"), atomic=True)
    assert shop.running() == {"a": ["v2"] * 2, "b": ["v1"] * 2}


async def test_a_failed_first_release_is_followed_by_no_baseline():
    async with new_shop() as shop:
        await shop.deploy(spec("a", "v1"), spec("b", "crash:1"))
        await shop.deploy(spec("a", "v2"), spec("b", "v2"))
        assert shop.outcomes() == [FAILED, OK]
        with pytest.raises(InvalidInputError, match="no earlier release that succeeded"):
            await shop.roll_back()


async def test_an_atomic_release_leaves_what_a_failed_first_release_has_started():
    async with new_shop() as shop:
        await shop.deploy(spec("a", "v1"), spec("b", "missing"))
        await shop.deploy(spec("a", "crash:1"), spec("c", "v2"), atomic=True)
        assert shop.running() == {"a": ["v1"] * 2}
        assert [(one.number, one.previous) for one in shop.history] == [(1, 0), (2, 1), (3, 1)]


async def test_a_failed_release_that_recovers_is_a_target_under_its_own_number(shop):
    await shop.deploy(spec("c", "v2", constraints=["node.id==n3"]))
    await shop.world.add_node("n3")
    await shop.advance(30)
    await shop.deploy(spec("c", "v3"))
    await shop.roll_back()
    assert (shop.outcomes(), shop.history[-1].previous) == ([OK, FAILED, OK, OK], 2)
    assert shop.running() == {**V1, "c": ["v2"] * 2}


async def test_only_releases_that_can_be_restored_are_offered():
    async with new_shop() as shop:
        key = secret()
        await shop.world.store.propose([Create(object=key)])
        await shop.write("", spec("a", "unhealthy:1"))
        await shop.advance(30)
        await shop.deploy(replace(spec("a", ""), task_template=template_with(key)))
        for image in ("v3", "v4"):
            await shop.deploy(spec("a", image))
        await shop.world.store.propose([Delete(table="secret", id="key")])
        for to, why in ((1, "its revision 1 has failed"), (2, "its secret key has been removed")):
            with pytest.raises(InvalidInputError, match=rf"{why}.*releases: 3, 4\)"):
                await shop.roll_back(to=to)


@pytest.mark.parametrize(
    ("image", "shown"),
    [("app:2", "app:2"), ("r:5000/app:2@sha256:ab", "r:5000/app:2"), ("r:5000/app@sha256:ab",) * 2],
)
async def test_a_failed_release_keeps_its_tags_without_its_services(shop, image, shown):
    await shop.deploy(spec("c", image), spec("d", "missing"), atomic=True)
    names = [history.image_name_of(shop.world.state, one) for one in shop.history[1].members]
    assert (names, shop.running()) == ([shown, "missing"], V1)


def scheduled(image, labels=None):
    job = spec("mail", image, labels={"swarmd.schedule": "* * * * *", **(labels or {})})
    return replace(job, mode=ReplicatedJob(total_completions=1, max_concurrent=1))


@pytest.mark.parametrize("deploys", [1, 2])
async def test_a_rollback_keeps_a_suspension_and_names_a_scale(shop, deploys):
    await shop.deploy(scheduled("exit:1"))
    for _ in range(deploys):
        await shop.deploy(spec("a", "v2"), scheduled("exit:2"))
    await shop.write("", spec("a", "v2", 5))
    await shop.write("", scheduled("exit:2", {"swarmd.schedule.suspend": "true"}))
    await shop.advance(5)
    runs = shop.world.state.service_named("mail").job_status.runs
    await shop.roll_back()
    mail = shop.world.state.service_named("mail")
    assert (shop.running(), image_of(mail.spec), mail.job_status.runs) == (V1, "exit:1", runs)
    scale, suspension = shop.history[-1].warnings
    assert "from 5 back to 2; `swarmctl service scale a=5`" in scale
    assert "service mail is suspended" in suspension


AFTER_MIGRATION = {"swarmd.depends-on": "migrate:completed"}


def migration(image):
    return spec("migrate", image, 1, labels={"swarmd.migration": "true"})


async def test_a_migration_does_not_start_what_an_earlier_release_has_left_waiting(shop):
    await shop.deploy(migration("exit:1"), spec("a", "v1", labels=AFTER_MIGRATION))
    await shop.deploy(migration("crash:1"), spec("a", "v2", labels=AFTER_MIGRATION), seconds=5)
    release_id = await shop.start()
    await shop.write(release_id, migration("exit:2"))
    await shop.advance(20)
    assert shop.running() == V1
    await shop.write(release_id, spec("a", "v3", labels=AFTER_MIGRATION))
    await shop.advance(1)
    assert shop.running()["a"] == ["v3"] * 2


async def test_a_release_that_leaves_a_waiting_service_out_releases_it_at_its_end(shop):
    await shop.deploy(migration("crash:1"), spec("a", "v2", labels=AFTER_MIGRATION), seconds=5)
    release_id = await shop.start()
    await shop.write(release_id, migration("exit:1"))
    await shop.advance(20)
    await shop.submit(release_id)
    await shop.advance(1)
    assert shop.running()["a"] == ["v2"] * 2


CANARY = {"swarmd.update.canary": "1"}


async def promote(shop):
    await shop.commit(
        lambda state, now: [Update(object=one) for one in promotion.promoted(state, "shop", now)]
    )
    await shop.advance(30)


async def test_a_stack_is_promoted_as_a_whole_or_not_at_all(shop):
    with pytest.raises(ConflictError, match="no canaries"):
        await promote(shop)
    both = spec("a", "v2", labels=CANARY), spec("b", "starts:30", labels=CANARY)
    await shop.deploy(*both, seconds=20)
    with pytest.raises(ConflictError, match="service b are not ready"):
        await promote(shop)
    await shop.advance(60)
    assert sorted(shop.running()["a"]) == ["v1", "v1", "v2"]
    for _ in range(2):
        await promote(shop)
    assert (shop.outcomes(), shop.running()) == (
        [OK, OK],
        {"a": ["v2"] * 2, "b": ["starts:30"] * 2},
    )


async def test_canaries_that_wait_for_a_promoted_dependency_need_a_second_promotion(shop):
    after = {**CANARY, "swarmd.depends-on": "a:restart"}
    await shop.deploy(spec("a", "v2", labels=CANARY), spec("b", "v2", labels=after), seconds=30)
    await promote(shop)
    assert sorted(shop.running()["b"]) == ["v1", "v1", "v2"]
    await promote(shop)
    assert shop.outcomes() == [OK, OK]


# ------------------------------------------------------------------------------------- at random


def random_specs(rng, number):
    specs = []
    for name in rng.sample("abcd", rng.randint(1, 4)):
        image = rng.choice(BAD_IMAGES) if rng.random() < 0.2 else f"v{rng.choice((1, number))}"
        specs.append(spec(name, image, rng.randint(1, 3), action=rng.choice(list(FailureAction))))
    return specs


async def pass_time(shop, rng, *choices):
    await shop.advance(rng.choice(choices))
    if rng.random() < 0.2:
        await shop.world.lead()


async def run_client(shop, rng, release_id, specs):
    """Writes a release until it is killed or refused; returns whether it has submitted all."""
    names = {one.name for one in specs}
    with suppress(releases.ReleaseEndedError):
        for name in sorted(one.spec.name for one in shop.world.state.services.values()):
            if name not in names:
                await shop.prune(release_id, name)
        for one in specs:
            if rng.random() < 0.1:
                return False
            await shop.write(release_id, one)
            await pass_time(shop, rng, 0, 0, 1, 8)
        await shop.submit(release_id)
        return True
    return False


@pytest.mark.parametrize("seed", range(25 if IS_EXHAUSTIVE else 6))
async def test_atomic_releases_always_end_in_the_last_one_that_succeeded(seed):
    rng, expected, deploys = random.Random(seed), [], {}
    async with new_shop(seed) as shop:
        for number in range(2, 10):
            specs, release_id = random_specs(rng, number), await shop.start(is_atomic=True)
            expected = succeeded(shop, deploys) or expected
            is_submitted = await run_client(shop, rng, release_id, specs)
            deploys = {release_id: specs if is_submitted else None}
            await pass_time(shop, rng, 0, 2, 10, 25, 40)
            if number < 9 and rng.random() < 0.6:
                continue
            await shop.advance(400)
            expected = succeeded(shop, deploys) or expected
            assert Outcome.PENDING not in shop.outcomes()
            assert releases.BASELINE not in {one.message for one in shop.history}
            assert not shop.history or shop.outcomes()[-1] is OK
            assert shop.running() == {
                one.name: [image_of(one)] * one.mode.replicas for one in expected
            }
            services = shop.world.state.services.values()
            assert {one.spec.name: one.spec for one in services} == {
                one.name: one for one in expected
            }
            assert all(current_revision(one).outcome is OK for one in services)


def succeeded(shop, deploys):
    """The specs of the deploy, if it has succeeded; only a complete one with good images may."""
    for release in shop.history:
        if release.id in deploys and release.outcome is OK:
            specs = deploys[release.id]
            assert specs is not None
            assert not {image_of(one) for one in specs} & set(BAD_IMAGES)
            return specs
    return None


@pytest.mark.parametrize("seed", range(12 if IS_EXHAUSTIVE else 3))
async def test_nothing_of_a_release_runs_before_its_migration_whichever_client_deploys(seed):
    rng, started = random.Random(seed), set()

    def agents(task, now):
        if is_running(task) and task.service_name != "migrate":
            started.add(task.spec.force_update)
        return steady(task, now)

    def specs(number, *, is_good):
        found = (
            migration("exit:1" if is_good else "crash:1"),
            spec("api", "v", labels=AFTER_MIGRATION),
            spec("web", "v", labels={"swarmd.depends-on": "api:healthy"}),
            scheduled("exit:1", {**AFTER_MIGRATION, "swarmd.schedule": "*/20 * * * * *"}),
        )
        return [
            replace(one, task_template=replace(one.task_template, force_update=number))
            for one in found
        ]

    async with world(seed=seed, nodes=("n1", "n2"), behaviour=agents) as made:
        await made.upgrade()
        shop, serving = Shop(made), 0
        await shop.deploy(*specs(0, is_good=True), seconds=30)
        for number in range(1, 6):
            is_good, release_id = rng.random() < 0.5, rng.choice((True, "")) and await shop.start()
            wanted = specs(number, is_good=is_good)
            started.clear()
            for one in wanted if release_id else rng.sample(wanted, len(wanted)):
                await shop.write(release_id, one)
                await pass_time(shop, rng, 0, 0.1, 3, 8)
            if release_id:
                await shop.submit(release_id)
            await shop.advance(rng.choice((45, 45, 200)))
            assert started <= {serving, number if is_good else serving}
            serving = number if is_good else serving
            started.clear()
            await shop.advance(25)
            assert started == {serving}, "the schedule has not run the serving release"


def database(name, image, replicas=1):
    found = spec(name, image, replicas)
    data = Mount(type=MountType.VOLUME, source="data", target="/data")
    container = ContainerSpec(image=image, mounts=(data,))
    return replace(found, task_template=replace(found.task_template, container_spec=container))


@pytest.mark.parametrize("how", ["pruned", "scaled to 0", "atomic"])
async def test_the_rollback_of_a_rename_removes_the_new_writer_first(how):
    async with new_shop() as shop:
        await shop.deploy(database("postgres", "v1"))
        if how == "scaled to 0":
            await shop.deploy(database("postgres", "v1", 0), database("db", "slow:5"))
        elif how == "pruned":
            await shop.deploy(database("db", "slow:5"), prunes=["postgres"])
        else:
            await shop.deploy(database("db", "hang"), prunes=["postgres"], atomic=True, seconds=1)
        new_id, seen = shop.world.state.service_named("db").id, []
        propose = shop.world.store.propose

        async def checked(*arguments, **options):
            result = await propose(*arguments, **options)
            services = shop.world.state.services.values()
            seen.append([one.id for one in services if one.spec.mode.replicas])
            writers.append(len(shop.running()))
            return result

        shop.world.store.propose, writers = checked, []
        await (shop.advance(200) if how == "atomic" else shop.roll_back())
        assert (min(writers), max(writers)) == (0, 1)
        assert all(ids == [new_id] for ids in seen if new_id in ids)
        assert (shop.running(), shop.outcomes()[-1]) == ({"postgres": ["v1"]}, OK)


async def test_an_atomic_release_is_not_undone_if_the_old_tasks_did_worse(shop):
    await shop.deploy(spec("a", "v2"), spec("b", "hang"), atomic=True, seconds=30)
    await shop.commit(
        lambda state, _: [Update(object=transitions.better_than_old(state.service_named("b")))]
    )
    await shop.advance(200)
    assert (shop.outcomes(), shop.running()["a"]) == ([OK, FAILED], ["v2"] * 2)
