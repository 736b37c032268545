"""A standby belongs to its volume, and such a volume never starts empty by itself. All loops run in virtual time."""

from dataclasses import replace

import pytest

from common.errors import ConflictError
from common.features import PROTECTION
from common.model.node import Availability, NodeState
from common.model.service import Replicated
from manager.api.volumes import forget_on_removed_node
from manager.data.moves import requests
from manager.data.standbys import idle
from manager.status.problems.survey import Survey
from manager.status.problems.volumes import last_copy_problems
from manager.store.changes import Delete, Update
from manager.volumes import upkeep
from manager.volumes.assignments import volume_assignments
from manager.volumes.empty_starts import empty_starts
from manager.volumes.standby_settings import inherited_standby_warnings
from manager.volumes.warnings import abandonment_warnings, service_warnings
from tests.manager.data.recovery.test_node_recovery import NEW, OLD
from tests.manager.data.standbys.test_planned_stops import WAITS, describe
from tests.support.fake_disks import FakeVolume
from tests.support.restoring import restored
from tests.support.standby_site import FAILOVER, LEASE, STANDBY, site

OFF = dict.fromkeys(STANDBY, "off")
REPLACE = {"swarmd.disconnect.replace": "true"}


async def remove(one, key="db"):
    await one.world.store.propose([Delete(table="service", id=key)])
    await one.advance(15)


async def succeed(one, name="pg", labels=None, replicas=1):
    """Replaces db by a service with the id "new"."""
    spec = one.state.services["db"].spec
    await remove(one)
    mode = Replicated(replicas=replicas)
    await one.world.create("new", replace(spec, name=name, labels=labels or {}, mode=mode))
    await one.advance(15)


async def remove_volume(one, name):
    one.world.disks.remove(one.ids["w1"], name)
    await one.world.poke_disks(one.ids["w1"])
    await one.advance(1)


async def remove_standby(one, name):
    changes, warnings = idle.end(one.state, name, one.state.find_node("w2"))
    if changes:
        await one.world.store.propose(changes)
    await one.advance(5)
    return warnings


def notes(one):
    survey = Survey(one.state, {}, one.made.clock.now(), has_quorum=True)
    list(survey.steps())
    return {note.kind: note.reasons[0] for note in survey.notes}


def warnings(one):
    return list(inherited_standby_warnings(one.state, one.state.services["new"]))


# -------------------------------------------------------------------- the standby belongs to the volume


@pytest.mark.parametrize("name", ["db", "pg"])
async def test_a_successor_without_labels_keeps_the_standby_and_is_told_of_the_failover(name):
    async with site(FAILOVER) as one:
        before = list(one.state.standbys)
        await succeed(one, name)
        await one.made.write("b")
        await one.advance(70)
        assert (list(one.state.standbys), one.standbys()) == (before, {"w2": NEW})
        standby, failover = warnings(one)
        assert standby.startswith("the standby of volumes data and wal continues")
        assert failover.startswith(f"service {name} has no failover")
        assert {standby, failover} <= set(service_warnings(one.state, one.state.services["new"]))
        one.agents.unreachable.add(one.ids["w2"])
        await one.advance(200)
        assert list(one.reasons()) == ["standby-late"]
        await one.world.change_spec("new", labels=STANDBY)
        assert warnings(one) == [failover]
        await one.world.change_spec("new", labels=dict.fromkeys(FAILOVER.keys() - LEASE, "off"))
        await one.advance(5)
        assert (one.standbys(), warnings(one)) == ({}, [])


@pytest.mark.parametrize(
    ("replicas", "first", "then"), [(1, OFF, OFF), (0, {}, OFF), (0, STANDBY, {})]
)
async def test_a_successor_ends_it_even_without_a_task(replicas, first, then):
    async with site() as one:
        await succeed(one, labels=first, replicas=replicas)
        assert (bool(one.standbys()), warnings(one)[1:]) == (first != OFF, [])
        await one.world.change_spec("new", labels=then)
        await one.advance(5)
        assert (one.standbys(), one.kept("w2")) == ({}, [])


async def test_it_stays_if_a_spec_without_the_volumes_has_ended_the_label():
    async with site() as one:
        template = one.state.services["db"].spec.task_template
        bare = replace(template, container_spec=replace(template.container_spec, mounts=()))
        before = one.standbys()
        await one.world.change_spec("db", task_template=bare, labels={})
        await one.advance(120)
        assert one.standbys() == before != {}


async def test_an_off_that_was_overruled_does_not_end_it_during_a_rename():
    async with site() as one:
        await one.made.create("reader", "data:ro", "wal:ro", labels=OFF)
        await succeed(one)
        assert one.standbys() == {"w2": OLD}


@pytest.mark.parametrize("how", ["move", "recovery", "choice"])
async def test_it_follows_the_data_without_a_label(how):
    async with site(others=("w2", "w3")) as one:
        await succeed(one)
        if how == "move":
            await one.move("w2")
        elif how == "recovery":
            await one.lose()
            assert await one.recover() == ""
        else:
            await one.lose()
            for name in ("data", "wal"):
                node, now = one.state.find_node("w2"), one.made.clock.now()
                changes, _ = requests.use(one.state, name, node, now, may_be_empty=True)
                await one.world.store.propose(changes)
        await one.advance(70)
        (standby,) = (each for each in one.state.standbys.values() if each.is_complete)
        assert (standby.source_id, standby.names) == (one.ids["w2"], ("data", "wal"))


async def test_without_a_service_it_stays_until_each_of_its_volumes_is_removed_there():
    async with site(others=("w2", "w3")) as one:
        with pytest.raises(ConflictError, match="used by service db, and node w2 has only its"):
            await remove_standby(one, "data")
        await remove(one)
        await one.advance(100)
        text = (
            "the standby of volumes data and wal stays on w2 without a service: "
            "`swarmctl volume rm --node w2 data wal` ends it"
        )
        assert (one.standbys(), one.reasons()) == ({"w2": OLD}, {})
        assert (notes(one), idle.removal_warnings(one.state, "db")) == (
            {"standby-idle": text},
            [text],
        )
        assert [idle.end(one.state, "data", one.state.find_node(x)) for x in ("w1", "w3")] == [
            None
        ] * 2
        assert await remove_standby(one, "data") == [
            "the standby on w2 stays until you also remove wal"
        ]
        assert one.standbys() == {"w2": OLD}
        assert await remove_standby(one, "wal") == []
        assert (len(one.state.standbys), one.kept("w2"), notes(one)) == (0, [], {})


async def test_no_node_gets_the_data_of_a_service_whose_constraints_are_gone():
    async with site(others=("w2", "w3"), on="node.hostname!=w3") as one:
        await remove(one)
        await one.lose("w2", removes=True)
        await one.advance(30)
        assert not one.state.standbys
        await one.made.create("db", "data", "wal")
        await one.advance(20)
        assert one.standbys() == {"w3": OLD}


async def test_status_notes_a_volume_without_a_service_that_has_lost_its_standby():
    async with site(others=("w2", "w3")) as one:
        await remove(one)
        await one.lose("w2", removes=True)
        await remove_volume(one, "wal")
        text = "volume data on w1 has no standby, and gets none until a service mounts it"
        assert (notes(one), one.reasons()) == ({"standby-idle-missing": text}, {})
        await one.made.create("db", "data")
        assert notes(one) == {}


async def test_a_cleanup_costs_no_data_and_leaves_no_problem():
    async with site() as one:
        await remove(one)
        for name in ("data", "wal"):
            await remove_volume(one, name)
            (warning,) = await remove_standby(one, name)
            assert f"is kept as volume {name}-standby-DATE-TIME" in warning
            assert one.reasons() == {}
        await one.made.create("db", "data", "wal")
        await one.advance(70)
        assert (len(one.state.standbys), one.kept("w2")) == (0, OLD)
        assert (one.reasons(), list(notes(one))) == ({}, ["volume-last-copy"])
        assert list(one.rows().values()) == [[]]


async def test_nothing_is_recorded_while_a_manager_could_misread_it():
    async with site({}) as one:
        cluster = one.state.cluster()
        features = tuple(name for name in cluster.features if name != PROTECTION)
        await one.world.store.propose([Update(object=replace(cluster, features=features))])
        await one.world.change_spec("db", labels=STANDBY)
        await one.advance(20)
        assert one.standbys() == {"w2": OLD}
        assert not any(each.has_had_standby for each in one.state.copies.values())
        await one.world.upgrade()
        await one.advance(11)
        assert {each.standby_seconds for each in one.state.copies.values()} == {60}


async def test_status_says_how_to_remove_each_kept_standby_even_an_empty_one():
    async with site() as one:
        one.world.disks.of(one.ids["w1"])["wal"].rows.clear()
        await remove(one)
        for name in ("data", "wal"):
            await remove_volume(one, name)
        await one.advance(15)
        found = list(last_copy_problems(one.state, 0.0))
        assert [(each.is_note, each.reasons[0].split("`")[1]) for each in found] == [
            (True, f"swarmctl volume rm --node w2 {name}") for name in sorted(one.on_disk("w2"))
        ]
        assert len(found) == 2


# ------------------------------------------------------------------------- the failover of a successor


@pytest.mark.parametrize(
    ("name", "is_detected", "replicas"), [("db", True, 1), ("pg", False, 1), ("pg", True, 2)]
)
async def test_a_service_that_replaces_one_on_a_dead_host_fails_over(name, is_detected, replicas):
    async with site(FAILOVER) as one:
        await one.made.create("reader", "data:ro")
        one.kill()
        if is_detected:
            await one.lose()
        await remove(one, "reader")
        await succeed(one, name, FAILOVER, replicas)
        await one.lose()
        assert one.rows("new") == {}
        assert one.reasons()["failover-waiting"].startswith("the failover waits for the old task")
        await one.advance(55)
        assert one.rows("new")["1@w2"] == OLD


async def test_a_successor_that_has_run_fails_over_without_the_last_sync_of_its_predecessor():
    async with site(FAILOVER) as one:
        one.agents.source_error = "I/O error"
        await succeed(one, "pg", FAILOVER)
        await one.lose()
        await one.advance(60)
        assert one.rows("new") == {"1@w2": OLD}


@pytest.mark.parametrize("stop", ["removal", "shutdown"])
async def test_a_successor_waits_for_the_last_writes_of_a_planned_stop(stop):
    async with site(FAILOVER) as one:
        one.agents.source_error = "I/O error"
        if stop == "shutdown":
            await describe(one, is_shutting_down=True)
            await one.lose()
        await remove(one)
        one.kill()
        await one.made.create("db", "data", "wal", labels=FAILOVER)
        await one.lose()
        await one.advance(60)
        assert one.rows() == {}
        assert one.reasons()["failover-waiting"].startswith(WAITS)


async def test_a_renamed_service_does_not_fail_over_if_it_has_to_choose_a_copy():
    async with site(FAILOVER, ("w2", "w3")) as one:
        one.world.disks.install(one.ids["w3"], "data", FakeVolume(created_at=1.0, rows=["x"]))
        await one.world.poke_disks(one.ids["w3"])
        await one.lose()
        await succeed(one, labels=FAILOVER)
        await one.advance(60)
        assert one.rows("new") == {}
        assert "swarmctl node recover w1" in one.made.reasons("new").pop()


# ------------------------------------------------------------------------------ it never starts empty


async def give_up_node(one, how):
    if how == "drain":
        await one.change_node("w1", availability=Availability.DRAIN)
    elif how == "removal":
        await one.world.remove_node(one.ids["w1"])
    await one.advance(70)


@pytest.mark.parametrize(
    ("labels", "how", "name", "replicas"),
    [
        (LEASE, "", "", 1),
        (REPLACE, "", "", 1),
        ({}, "removal", "", 1),
        ({}, "drain", "", 2),
        (LEASE, "", "pg", 1),
        ({}, "drain", "pg", 1),
        ({}, "removal", "pg", 2),
    ],
)
async def test_after_its_standby_has_ended_only_the_user_gives_the_data_up(
    labels, how, name, replicas
):
    async with site(FAILOVER, ("w2", "w3")) as one:
        await one.world.change_spec("db", labels=labels)
        await one.advance(20)
        assert one.standbys() == {}
        assert "without the data" not in str(service_warnings(one.state, one.state.services["db"]))
        await one.lose()
        if name:
            await succeed(one, name, labels, replicas=0)
        key = "new" if name else "db"
        assert empty_starts(one.state, one.ids["w1"]) == {}
        await give_up_node(one, how)
        await one.world.change_spec(key, mode=Replicated(replicas=replicas))
        await one.advance(20)
        assert one.rows(key) == {}
        assert all("swarmctl node recover w1" in text for text in one.made.reasons(key))
        assert "`swarmctl node recover w1 --empty wal`" in one.reasons()["volume-lost"]
        if how == "removal":
            with pytest.raises(ConflictError, match="waits for volume data"):
                await forget_on_removed_node(one.world.store, "data", "w1")
            copy = one.state.volumes.copy("data", one.ids["w1"])
            assert not upkeep.decide(one.state, copy, 1e12).changes
        assert await one.recover(empty=("data", "wal")) == ""
        assert list(one.rows(key).values()) == [[]] * replicas


@pytest.mark.parametrize("replicas", [1, 2])
async def test_a_renamed_service_waits_for_the_recovery_from_the_standby(replicas):
    async with site(others=("w2", "w3")) as one:
        await one.lose(removes=True)
        await succeed(one, replicas=replicas)
        assert one.rows("new") == {}
        assert "with --empty wal it gives the data up" in one.reasons()["volume-lost"]
        assert (await one.recover(), one.rows("new")["1@w2"]) == ("", OLD)


async def test_a_renamed_service_with_a_lease_does_not_avoid_a_node_that_takes_no_tasks():
    async with site() as one:
        await one.change_node("w1", availability=Availability.PAUSE)
        await succeed(one, labels=LEASE)
        assert one.rows("new") == {"1@w1": OLD}


async def test_one_renamed_replica_takes_the_copy_on_a_node_that_takes_no_tasks():
    async with site() as one:
        await one.change_node("w1", availability=Availability.PAUSE)
        await succeed(one, replicas=2)
        assert sorted((key[2:], rows) for key, rows in one.rows("new").items()) == [
            ("w1", OLD),
            ("w2", []),
        ]


async def test_a_drain_ends_although_renamed_replicas_leave_a_copy_that_has_had_a_standby():
    async with site() as one:
        await succeed(one, replicas=2)
        await one.change_node("w1", availability=Availability.DRAIN)
        await one.advance(20)
        assert sorted(one.rows("new")) == ["1@w2", "2@w2"]


@pytest.mark.parametrize("replicas", [1, 2])
async def test_a_directory_that_disappears_without_a_service_is_missing(replicas):
    async with site() as one:
        await remove(one)
        assigned = volume_assignments(one.state, one.ids["w1"]).volumes
        assert [(each.is_claimed, each.services) for each in assigned] == [(True, ())] * 2
        volume = one.world.disks.of(one.ids["w1"])["data"]
        volume.rows, volume.is_missing = [], True
        await one.world.poke_disks(one.ids["w1"])
        await one.made.create("pg", "data", "wal", mode=replicas)
        assert one.rows("pg") == {}
        assert "its standby with `swarmctl node recover w1`" in one.made.reasons("pg").pop()
        assert (await one.recover(), one.rows("pg")["1@w2"]) == ("", OLD)


async def test_a_restored_swarm_keeps_the_standby_of_a_service_without_the_label():
    async with site() as one:
        await succeed(one)
        saved = one.made.back_up()
    async with restored(saved) as new:
        for name in ("w1", "w2"):
            await new.join(name)
        await new.clock.advance(20)
        assert new.running("new") == {"1@w1": OLD}
        assert [each.has_had_standby for each in new.state.copies.values()] == [True] * 2
        assert [each.names for each in new.state.standbys.values()] == [("data", "wal")]


async def test_a_renamed_service_that_waited_for_its_data_also_waits_in_a_restored_swarm():
    async with site() as one:
        await one.lose(removes=True)
        await succeed(one)
        saved = one.made.back_up(omitted=("data", "wal"))
    async with restored(saved) as new:
        await new.join("w2")
        await new.clock.advance(10)
        assert new.running("new") == {}
        assert "--skip data@w1" in new.reasons("new").pop()


@pytest.mark.parametrize("how", ["drain", "removal"])
async def test_the_services_that_are_named_are_those_that_start_empty(how):
    async with site(others=()) as one:
        await one.made.create("files", "uploads")
        await one.made.create("old", "mail")
        await one.made.create("cache", "tmp", labels={"swarmd.volume.pin": "false"})
        await one.made.write("b")
        await one.join("w2")
        await one.set_state("w1", NodeState.DOWN)
        await remove(one, "old")
        await one.made.create("renamed", "mail")
        assert empty_starts(one.state, one.ids["w1"]) == {"mail": ["renamed"], "uploads": ["files"]}
        told = "\n".join(abandonment_warnings(one.state, one.state.find_node("w1"), 0.0))
        assert "will be empty when renamed starts" in told
        assert "db waits for volume data" in told
        await give_up_node(one, how)
        started = {name: one.rows(name) for name in ("db", "files", "renamed")}
        assert started == {"db": {}, "files": {"1@w2": []}, "renamed": {"1@w2": []}}


async def test_without_a_service_the_last_sync_is_the_last():
    async with site() as one:
        await one.made.write("b")
        await remove(one)
        syncs = len(one.agents.freezes)
        await one.advance(200)
        assert (one.standbys(), len(one.agents.freezes)) == ({"w2": NEW}, syncs)
        await one.made.create("db", "data", "wal")
        await one.advance(70)
        assert len(one.agents.freezes) > syncs
