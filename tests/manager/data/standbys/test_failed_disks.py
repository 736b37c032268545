"""Volumes that are lost on a node that is up, with all control loops in virtual time."""

import pytest

from common.errors import ConflictError
from common.model.node import Availability, NodeState
from common.model.task import may_run
from common.model.volume import VolumeFacts
from common.operation import OperationState
from manager.data.recovery.plan import recovery_of
from manager.orchestrator.node_loss import orphaned
from manager.status.progress.drains import drain_status
from manager.status.progress.kind import Query
from manager.volumes.reported import FAILURE_CHARS_MAX, reported_copy
from tests.manager.data.recovery import test_node_recovery
from tests.manager.data.recovery.test_node_recovery import OLD
from tests.support.fake_disks import FakeVolume
from tests.support.standby_site import FAILOVER, site

ERROR = "/data: Input/output error"


async def set_lost(one, *, is_lost=True, failure=ERROR, host="w1"):
    volume = one.world.disks.of(one.ids[host])["data"]
    volume.is_missing, volume.failure = is_lost, failure if is_lost else ""
    await one.world.poke_disks(one.ids[host])


def old_copy(one, name="data"):
    return one.state.volumes.copy(name, one.ids["w1"])


def running_hosts(one):
    return {one.made.host(task.node_id) for task in one.state.tasks.values() if may_run(task)}


async def test_the_whole_group_fails_over_without_waiting_for_a_lease_and_stays_there():
    async with site(FAILOVER) as one:
        await one.made.write("b")
        failed_at = one.made.clock.now()
        await set_lost(one)
        await one.advance(15)
        assert one.rows() == {"1@w2": OLD}
        for name in ("data", "wal"):
            stale = old_copy(one, name).stale
            assert stale.failover.data_at < failed_at < stale.failover.fenced_at <= stale.since
        await set_lost(one, is_lost=False)
        await one.advance(30)
        assert (one.rows(), bool(old_copy(one).stale)) == ({"1@w2": OLD}, True)


async def test_a_writer_that_does_not_stop_is_waited_for_until_its_lease_has_expired():
    async with site(FAILOVER) as one:
        one.dead.add(one.ids["w1"])
        await set_lost(one)
        await one.advance(50)
        assert (old_copy(one).stale, running_hosts(one) & {"w1", "w2"}) == (None, {"w1"})
        await one.set_state("w1", NodeState.DOWN)
        await one.advance(28)
        assert old_copy(one).stale is None
        await one.advance(35)
        assert one.rows() == {"1@w2": OLD}


async def test_the_accepted_loss_includes_the_time_that_the_writers_may_take_to_stop():
    async with site(FAILOVER | {"swarmd.volume.failover-max-loss": "30s"}) as one:
        await set_lost(one)
        await one.advance(10)
        assert recovery_of(one.state, one.ids["w1"]) is None
        assert "it could lose" in one.reasons()["failover-waiting"]
        assert (await one.recover(), one.rows()) == ("", {"1@w2": OLD})


async def test_a_directory_that_disappears_under_its_writer_fails_over():
    async with site(FAILOVER) as one:
        await set_lost(one, failure="")
        await one.advance(15)
        assert one.rows() == {"1@w2": OLD}


@pytest.mark.parametrize(("seconds", "host"), [(20, "w1"), (70, "w2")])
async def test_without_a_writer_a_late_mount_is_waited_for(seconds, host):
    async with site(FAILOVER) as one:
        task = next(filter(may_run, one.state.tasks.values()))
        await one.world.store.propose([orphaned(task, one.made.clock.now(), "rebooted")])
        await set_lost(one, failure="")
        await one.advance(seconds)
        await set_lost(one, is_lost=False)
        await one.advance(10)
        assert one.rows() == {f"1@{host}": OLD}


async def test_a_drain_points_to_the_recovery_which_takes_a_backup():
    async with test_node_recovery.site() as one:
        await one.back_up()
        await set_lost(one)
        await one.world.change_node(one.ids["w1"], availability=Availability.DRAIN)
        await one.advance(1)
        status = drain_status(one.state, Query(one.ids["w1"], 0.0), one.made.clock.now())
        assert status.state is OperationState.FAILED
        assert f"has failed ({ERROR})" in status.reason
        assert "`swarmctl node recover w1`" in status.reason
        assert (await one.recover(), one.rows()) == ("", {"1@w2": OLD})


async def test_without_a_source_the_data_has_to_be_given_up():
    async with test_node_recovery.site() as one:
        await set_lost(one)
        await one.advance(1)
        with pytest.raises(ConflictError, match="no backup or other copy"):
            one.plan()
        assert (await one.recover(empty=("data", "wal")), one.rows()) == ("", {"1@w2": []})


async def test_a_node_can_report_only_its_own_copies_as_failed():
    async with site(FAILOVER) as one:
        one.world.disks.of(one.ids["w2"])["data"] = FakeVolume(created_at=1.0)
        await set_lost(one, host="w2")
        await one.advance(20)
        assert (one.rows(), recovery_of(one.state, one.ids["w1"])) == ({"1@w1": OLD}, None)

        node = one.state.nodes[one.ids["w2"]]

        def stored(**facts):
            return reported_copy(one.state, node, None, VolumeFacts(name="x", **facts)).facts

        failure = stored(is_missing=True, failure="\x1b[2Ja\nb" * 1000).failure
        assert failure.isprintable()
        assert 0 < len(failure) <= FAILURE_CHARS_MAX
        assert stored(failure=ERROR).failure == ""
