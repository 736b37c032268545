"""A fault in each phase of a rewind. The oracle checks the rows, the versions and the route."""

import pytest

from common.model.task import TaskState
from manager.store.snapshot import unpack_snapshot
from manager.volumes.locks import why_rewinding
from tests.support.rewind_operator import BEFORE_2, PHASES, UNDO, compose

COMMITTED = PHASES[2:]
each_phase = pytest.mark.parametrize("phase", ["applying", "stopping", "staging", "starting"])
"""A sampled run has only the first variant."""


@pytest.fixture
def shop(released):
    return released(compose(1), compose(2))


@each_phase
def test_a_failover_has_the_rewound_data_exactly_if_the_rewind_is_committed(shop, phase):
    site, operator = shop
    source, target = site.standby.source_id, site.standby.target_id
    is_rewound = operator.rewind(BEFORE_2, lambda: site.cut_power(source), phase)
    assert (is_rewound, site.hosts.database()) == (phase in COMMITTED, target)
    site.bring_back(source)
    operator.settle()
    assert site.schema() == ({1} if is_rewound else {1, 2})


@each_phase
def test_a_new_leader_continues(shop, phase):
    _, operator = shop
    assert operator.rewind(BEFORE_2, operator.new_leader, phase)


@each_phase
def test_the_services_do_not_wait_for_a_dead_target(shop, phase):
    site, operator = shop

    def outage():
        site.cut_power(target := site.standby.target_id)
        site.wait(20)
        assert site.hosts.database()
        site.bring_back(target)

    assert operator.rewind(BEFORE_2, outage, phase) == (phase in COMMITTED)
    assert operator.rewind(UNDO if phase in COMMITTED else BEFORE_2)


@each_phase
@pytest.mark.parametrize("end", ["source_id", "target_id"])
def test_a_node_is_removed(shop, phase, end):
    site, operator = shop
    node = getattr(site.standby, end)
    is_rewound = operator.rewind(BEFORE_2, lambda: operator.loss_for_good(node), phase)
    assert is_rewound == (phase in COMMITTED)


@each_phase
def test_a_full_disk_stops_both_groups_or_delays_them(released, phase):
    layout = "two groups"
    site, operator = released(compose(1, layout), compose(2, layout), layout=layout)
    assert len(site.state.standbys) == 2
    is_rewound = operator.rewind(
        BEFORE_2, lambda: operator.full_disk(site.standby.source_id), phase
    )
    assert is_rewound == (phase in COMMITTED)


@each_phase
def test_the_protection_ends(shop, phase):
    site, operator = shop
    is_rewound = operator.rewind(
        BEFORE_2, lambda: operator.command("stack protect --off -y shop"), phase
    )
    assert is_rewound == (phase in COMMITTED)
    site.wait(10)
    assert (len(site.state.standbys), len(site.state.periods)) == (0, 0)


@each_phase
def test_the_swarm_returns_to_a_snapshot_of_this_moment(shop, phase):
    site, operator = shop
    is_rewound = operator.rewind(BEFORE_2, lambda: roll_back(site, snapshot(site)), phase, 0.5)
    assert is_rewound == (phase in COMMITTED)


@each_phase
def test_the_swarm_returns_to_a_snapshot_without_the_rewind(shop, phase):
    """Disks are not rolled back, so the user repeats a committed rewind."""
    site, operator = shop
    site.oracle.served = lambda *_: None
    saved = snapshot(site)
    operator.command("stack rewind -y -d --before-release 2 shop")
    operator.await_phase(phase)
    roll_back(site, saved)
    operator.settle()
    assert site.schema() == ({1} if phase in COMMITTED else {1, 2})
    operator.command("stack rewind -y --before-release 2 shop")
    assert (site.schema(), site.versions()["web"]) == ({1}, 1)


def test_the_preview_names_a_task_that_cannot_be_stopped(released):
    files = compose(1), compose(2)
    for file in files:
        file["services"]["agent"] = {"image": "web:1", "deploy": {"mode": "global"}}
    site, operator = released(*files)
    node = min(set(site.workers) - {site.standby.source_id, site.standby.target_id})
    site.cut_power(node)
    site.wait(40)
    output = operator.command("stack rewind -y --before-release 2 shop")
    assert site.schema() == {1}
    assert "service shop_agent cannot be stopped on node" in output
    site.bring_back(node)


def snapshot(site):
    return unpack_snapshot(site.world.store.snapshot()).state


def roll_back(site, saved):
    site.observer.expects_route = False
    site.run(site.world.roll_back(saved))
    for task in site.state.tasks.values():
        if task.status.state is TaskState.RUNNING:
            site.hosts.running.setdefault(task.id, task)
    for node in list(site.state.nodes):
        site.cut_power(node)
    for node in list(site.state.nodes):
        site.bring_back(node)


def test_a_change_that_an_undo_would_lose_stops_it(shop):
    site, operator = shop
    update = "service update -d --env-add A=b shop_web"
    assert not operator.rewind(BEFORE_2, lambda: operator.command(update), "staging")
    assert site.release.reason == "another client has changed the services"


def test_an_undo_cancels_it_until_the_commit(shop):
    _, operator = shop
    undo = "stack rewind -y --undo shop"
    assert not operator.rewind(BEFORE_2, lambda: operator.command(undo), "staging")
    assert operator.rewind(BEFORE_2, lambda: operator.refusal(undo), "applying")


def test_a_result_that_differs_from_the_point_fails_the_release(shop):
    site, operator = shop
    assert operator.rewind(BEFORE_2, lambda: site.agents.points.differing.add(site.standby.id))
    assert "differs from its restore point" in site.release.reason
    site.agents.points.differing.clear()
    assert operator.rewind(UNDO)


def test_the_client_dies(shop):
    site, operator = shop
    site.swarmctl.after_seconds(1, site.swarmctl.kill)
    operator.refusal("stack rewind -y --before-release 2 shop")
    operator.settle()
    assert site.schema() == {1}


def fail_to_apply(site, operator, node):
    operator.command("stack rewind -y -d --before-release 2 shop")
    operator.await_phase("applying")
    site.agents.points.errors[node] = "Input/output error"


def test_a_target_that_cannot_apply_it_is_replaced(shop):
    site, operator = shop
    fail_to_apply(site, operator, target := site.standby.target_id)
    operator.settle()
    assert (site.standby.target_id != target, site.schema()) == (True, {1})


@pytest.mark.parametrize("is_to_target", [False, True])
def test_a_move_ends_a_standby_that_has_not_applied_it(shop, is_to_target):
    site, operator = shop
    old = site.standby
    [spare] = set(site.workers) - {old.source_id, old.target_id}
    node = old.target_id if is_to_target else spare
    site.agents.full.add(spare)
    fail_to_apply(site, operator, old.target_id)
    site.agents.points.errors[spare] = "the staged changes are missing"
    site.wait(5)
    operator.command(f"volume move shop_data {node}")
    assert not any(move.standby_id for move in site.state.moves.values())
    operator.settle()
    assert (site.hosts.database(), site.schema()) == (node, {1})


def test_a_source_that_cannot_apply_it_stays_locked_until_its_standby_takes_over(shop):
    site, operator = shop
    fail_to_apply(site, operator, source := site.standby.source_id)
    site.wait(125)
    assert (site.release.reason, site.hosts.database()) == (
        f"node {source}: Input/output error",
        None,
    )
    assert f"swarmctl node recover {source}" in site.swarmctl("status", "--format", "json")[1]
    site.cut_power(source)
    site.wait(17)
    operator.command(f"node recover -y {source}")
    operator.settle()
    assert site.schema() == {1}


def test_the_removal_of_the_volumes_ends_an_order_that_their_only_host_cannot_apply(released):
    site, operator = released(compose(1, "one host"), compose(2, "one host"), layout="one host")
    fail_to_apply(site, operator, "m1")
    site.wait(125)
    assert "remove the stack and its volumes" in site.swarmctl("status", "--format", "json")[1]
    operator.command("stack rm -d shop")
    site.wait(2)
    for name in site.standby.names:
        site.world.disks.remove("m1", name)
    site.run(site.world.poke_disks("m1"))
    site.wait(30)
    assert not why_rewinding(site.state, ["shop_data"])
    assert not site.state.standbys_by_source.of("m1")
