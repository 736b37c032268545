"""The client, the leader or the copy's node dies at each step of a rehearsal: nothing is left, and production stays."""

import os
from collections.abc import Iterator

import pytest

from integration.support.cloned_shop import ROWS, STACK, ClonedShop
from integration.support.cluster import lab
from integration.support.host import wait_for, wait_until_gone

pytestmark = pytest.mark.exhaustive
MANAGERS, WORKERS = ("m1", "m2", "m3"), ("w1", "w2")
BALLAST_BYTES = 150_000_000
"""So that copying takes long enough to be interrupted."""
SECONDS_MAX = 240


@pytest.fixture(scope="module", params=["volumes", "standby"])
def origin(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(scope="module")
def shop(origin: str) -> Iterator[ClonedShop]:
    with lab(f"swarmd-rf{os.getpid()}", (*MANAGERS, *WORKERS)) as cluster:
        cluster.start()
        cluster.form(MANAGERS, WORKERS)
        made = ClonedShop(cluster)
        made.deploy()
        (made.volume(STACK) / "ballast").write_bytes(os.urandom(BALLAST_BYTES))
        if origin == "standby":
            made.manager.ctl("stack", "protect", "--yes", STACK)
        yield made


def copy_node(shop: ClonedShop, origin: str) -> str:
    [node] = (
        name
        for name in WORKERS
        if shop.volume(STACK).is_relative_to(shop.cluster[name].data_root) == (origin == "volumes")
    )
    return node


def is_at(shop: ClonedShop, step: str) -> bool:
    if step == "copying":
        return any(one["Phase"] == "copying" for one in shop.clones())
    return shop.has_reached(step)


def has_standby(shop: ClonedShop) -> bool:
    standbys = shop.manager.engine.get("/swarmd/volumes").get("Standbys", ())
    return any(
        one["DataAt"] and one["NodeState"] == "ready" and not one["Note"] for one in standbys
    )


@pytest.mark.parametrize("step", ["copying", "starting", "migrating", "removing"])
@pytest.mark.parametrize("victim", ["client", "leader", "node"])
def test_a_rehearsal_leaves_nothing(shop: ClonedShop, origin: str, victim: str, step: str) -> None:
    cluster, leader, node = shop.cluster, shop.cluster.leader(), copy_node(shop, origin)
    shop.manager = next(cluster[name] for name in MANAGERS if name != leader)
    wait_for("the standby", lambda: origin == "volumes" or has_standby(shop))
    volume, tasks = shop.volume(STACK).stat().st_ino, shop.manager.running("shop_db")

    with shop.rehearsing(step, 2, "--rehearse=only") as command:
        wait_for(step, lambda: command.poll() is not None or is_at(shop, step))
        assert is_at(shop, step), command.communicate()[0]
        match victim:
            case "client":
                command.kill()
            case "leader":
                cluster.kill(leader)
                wait_for("a new leader", lambda: cluster.leader(list(cluster.running)) != leader)
                cluster.start(leader)
            case "node":
                cluster.power_cut(node)
                wait_for("it to be down", lambda: node not in cluster.ready(shop.manager))
                cluster.start(node)
        shop.resume()
        output = command.communicate(timeout=SECONDS_MAX)[0]

    wait_until_gone("the copy", shop.leftovers, seconds=SECONDS_MAX)
    outcome = shop.last_rehearsal()["Rehearsal"]["Outcome"]
    assert outcome != "pending"
    if victim != "client":
        assert command.returncode == (0 if outcome == "succeeded" else 1), output
    if victim == "leader":
        assert outcome == "succeeded", output
    wait_for("production", lambda: shop.served("rows") == ROWS)
    assert (shop.served("release"), shop.served("schema")) == (["1"], ["1"])
    assert shop.volume(STACK).stat().st_ino == volume
    shop.check_production()
    if (victim, origin) != ("node", "volumes"):
        assert [one["ID"] for one in shop.manager.running("shop_db")] == [tasks[0]["ID"]]
