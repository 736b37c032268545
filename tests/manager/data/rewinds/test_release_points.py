"""A release waits briefly for its restore point."""

import pytest

from tests.support.rewind_operator import BEFORE_2, compose


@pytest.mark.parametrize("is_idle", [False, True])
def test_the_point_has_every_row_from_before_the_release(released, is_idle):
    site, operator = released()
    site.hosts.is_idle = is_idle
    site.wait(12)
    rows = site.rows_in_use("shop_data")
    assert "restore point" not in operator.deploy(compose(2))[1]
    assert operator.rewind(BEFORE_2)
    assert (rows <= site.rows_in_use("shop_data"), site.schema()) == (True, {1})


def test_a_release_without_changes_does_not_wait(released):
    site, _ = released(compose(1), compose(1))
    assert (site.release.number, site.release.point) == (2, None)


def lose_target(site):
    site.cut_power(site.standby.target_id)
    site.wait(17)


OBSTACLES = {
    "took more than 15 seconds": lambda site: setattr(site.agents, "send_seconds", 60),
    "no space left": lambda site: site.agents.full.update(site.workers),
    "is down": lose_target,
}


@pytest.mark.parametrize("reason", OBSTACLES)
def test_a_release_without_a_point_warns_and_continues(released, reason):
    site, operator = released()
    OBSTACLES[reason](site)
    began = site.now()
    output = operator.deploy(compose(2), *["--detach"] * (reason != "is down"))[1]
    [warning] = (line for line in output.splitlines() if "from just before release 2" in line)
    assert reason in warning
    site.wait(max(0, began + 19 - site.now()))
    assert site.versions()["web"] == 2


def test_a_release_that_the_client_writes_warns(released, monkeypatch):
    _, operator = released()
    monkeypatch.setattr("cli.swarmctl.compose.submission.SUBMISSION_BYTES_MAX", 0)
    assert "restore point" not in operator.deploy(compose(1))[1]
    assert "no restore point from just before release 3" in operator.deploy(compose(2))[1]


def test_the_point_of_a_release_outlasts_the_removal_of_its_stack(released):
    site, operator = released(compose(1), compose(2))
    [point] = (point for point in operator.points() if point["BeforeRelease"] == 2)
    ids = set(site.release.point.ids)
    operator.command("stack rm shop")
    operator.release(compose(2))
    assert point["ID"] in [point["ID"] for point in operator.points()]
    assert ids <= set(site.standby.point_terms.pinned)
