"""Refusals, credentials, the audit log, and hostile reports."""

import math
from dataclasses import replace

import pytest

from common.model.rewind import POINTS_MAX, RestorePoint
from manager.dispatcher.progress_reports import standby_updates
from tests.manager.security.audit.conftest import audited, no_disk_waits  # noqa: F401 - fixtures
from tests.support.rewind_operator import BEFORE_2, compose
from tests.support.two_stacks import VIEWER, deployer

REWIND, LIST = "stack rewind -y -d --before-release 2 shop", "stack rewind shop"


def test_it_needs_the_grant_and_the_stack(released):
    site, operator = released(compose(1), compose(2))
    granted = deployer("--allow rewind", "--allow-host shop.test")
    with site.called_by(VIEWER):
        assert "before release 2" in operator.command(LIST)
        assert "role" in operator.refusal(REWIND)
    with site.called_by(replace(granted, rights=replace(granted.rights, stacks=("billing",)))):
        assert "shop_" not in operator.refusal(LIST) + operator.refusal(REWIND)
    with site.called_by(deployer("--allow-host shop.test")):
        assert "before release 2" in operator.command(LIST)
        assert "--allow rewind" in operator.refusal(REWIND)
        assert site.swarmctl.request("POST", "/swarmd/stacks/shop/rewind?before-release=2") == 403
    assert site.release.number == 2
    with site.called_by(granted):
        assert operator.rewind(BEFORE_2)
    assert site.release.author == "ci"


def test_a_credential_cannot_bring_back_what_it_may_not_deploy(released):
    first = compose(1)
    first["services"]["web"]["cap_add"] = ["SYS_ADMIN"]
    site, operator = released(first, compose(2))
    with site.called_by(deployer("--allow rewind", "--allow-host shop.test")):
        assert "SYS_ADMIN" in operator.refusal(REWIND)


def test_a_wrong_request_changes_nothing(released):
    site, operator = released()
    for words, reason in {
        "--at 15m shop": "no restore point that old",
        "--at 2100-01-01T00:00:00Z shop": "not in the past",
        "--before-release 1 shop": "no restore point from before release 1",
        "--before-release 9 shop": "has no release 9",
        "--undo shop": "no rewind to undo",
        "--undo other": "nothing found in stack",
    }.items():
        assert reason in operator.refusal(f"stack rewind -y {words}")
    for query, status in {"": 400, "undo=1&at=1s": 400, "at=nan": 400, "point=x": 404}.items():
        assert site.swarmctl.request("POST", f"/swarmd/stacks/shop/rewind?{query}") == status
    assert site.release.number == 1


OBSTACLES = {
    "from outside the stack": "service create -d --name other --mount src=shop_data,dst=/d other:1",
    "being moved": "volume move -d shop_data {target}",
    "keeps no restore points": "stack protect -y --restore-points off shop",
}


@pytest.mark.parametrize("reason", OBSTACLES)
def test_another_command_prevents_it(released, reason):
    site, operator = released(compose(1), compose(2))
    operator.command(OBSTACLES[reason].format(target=site.standby.target_id))
    site.wait(1)
    assert reason in operator.refusal(REWIND)


def test_nothing_supersedes_it_and_a_repeated_request_starts_no_second_one(released):
    site, operator = released(compose(1), compose(2))

    def interfere():
        move = f"volume move -d shop_data {site.standby.target_id}"
        for command in (REWIND, "stack rollback shop", "stack rm shop", move):
            assert "being rewound" in operator.refusal(command)
        assert "being rewound" in operator.deploy(compose(3))[1]
        with site.called_by(deployer()):
            assert site.swarmctl.request("POST", f"/swarmd/releases/{site.release.id}/fail") == 403
        path = f"/swarmd/stacks/shop/rewind?before-release=2&id={site.release.id}"
        assert site.swarmctl.request("POST", path) == 201

    assert operator.rewind(BEFORE_2, interfere, "staging")
    assert site.release.number == 3


@pytest.mark.parametrize("end", ["source_id", "target_id"])
def test_both_nodes_must_be_up(released, end):
    site, operator = released(compose(1), compose(2))
    site.cut_power(getattr(site.standby, end))
    site.wait(17)
    assert "is down" in operator.refusal(REWIND)
    assert bool(operator.points()) == (end == "source_id")


def report(site, node, progress):
    forged = {site.standby.id: progress}
    for update in standby_updates(site.state, node, forged, forged):
        site.run(site.world.store.propose([update.change(site.state)]))


def test_only_the_target_reports_points_and_they_are_bounded(released):
    site, operator = released()
    before = site.standby
    odd = [
        RestorePoint(id=key, began_at=at, read_at=at, unchanged_until=at, lacks=("other",))
        for key in ("a", "\x1b[2J", "x" * 1000)
        for at in (math.nan, math.inf, -1.0, 1e300)
    ]
    forged = replace(before.target, points=tuple(odd * 100))
    for node in ("m1", before.source_id):
        report(site, node, forged)
    assert (site.standby.target, site.standby.source.points) == (before.target, ())
    site.cut_off(before.target_id)
    report(site, before.target_id, forged)
    points = site.standby.target.points
    assert ({(point.id, point.lacks) for point in points}, len(points) <= POINTS_MAX) == (
        {("a", ())},
        True,
    )
    operator.command(LIST)
    operator.refusal("stack rewind -y --at 1s shop")


def test_no_node_can_confirm_a_step_for_the_source(released):
    site, operator = released(compose(1), compose(2))

    def forge():
        standby = site.standby
        for node in (standby.source_id, standby.target_id):
            site.cut_off(node)
        for node in ("m1", standby.target_id):
            report(site, node, replace(standby.target, ended_id=standby.rewind.step_id))
        site.wait(5)
        assert not site.release.has_rewound
        for node in (standby.source_id, standby.target_id):
            site.bring_back(node)

    assert operator.rewind(BEFORE_2, forge, "staging")


async def test_a_request_is_audited_with_its_target(audited):  # noqa: F811 - a fixture
    await audited.send("POST /swarmd/stacks/shop/rewind?before-release=2", who="shop-ci")
    records = await audited.summary("Action", "Object", "Detail", count=1)
    assert records == [("stack rewind", "shop", "before-release=2")]
