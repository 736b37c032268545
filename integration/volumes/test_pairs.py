"""A protected stack during outages, as docs/reference/pairs.md describes it."""

import itertools
import json
import os
from contextlib import suppress

import pytest

from common.model.pair import GRANT_SECONDS
from integration.support.cluster import lab
from integration.support.host import wait_for
from integration.volumes.test_protect import service
from worker.volumes.disk import STANDBYS

WRITE = """trap exit TERM; touch /data/rows; n=$(wc -l </data/rows); echo "found $n"
while :; do n=$((n + 1)); echo $n >>/data/rows; sleep 0.5; done"""
ROWS_PER_SECOND = 2
_numbers = itertools.count()


class Shop:
    def __init__(self, cluster):
        self.cluster, self.manager = cluster, cluster["m1"]
        [standby] = self.manager.engine.get("/swarmd/volumes")["Standbys"]
        self.target = standby["Node"]
        [self.source] = {"w1", "w2"} - {self.target}
        [self.task] = self.manager.running("shop_db")
        self.container = self.task["Status"]["ContainerStatus"]["ContainerID"]

    def state(self):
        return self.cluster[self.source].engine.get(f"/containers/{self.container}/json")["State"][
            "Status"
        ]

    def rows(self, node):
        return (
            (self.cluster[node].data_root / "volumes/shop_data/_data/rows").read_text().count("\n")
        )

    def await_copy_of_later_rows(self, count):
        root, wanted = (
            self.cluster[self.target].data_root / "volumes" / STANDBYS,
            self.rows(self.source) + count,
        )

        def has_them():
            with suppress(FileNotFoundError):  # a sync is replacing it
                files = root.glob("*/trees/*/_data/rows")
                return any(len(file.read_text().splitlines()) >= wanted for file in files)

        wait_for("a sync", has_them, seconds=120)

    def data_at(self):
        return self.manager.engine.get("/swarmd/volumes")["Standbys"][0]["DataAt"]

    def next_index(self):
        """Writes one Raft entry."""
        engine, name = self.manager.engine, f"mark{next(_numbers)}"
        engine.post("/configs/create", {"Name": name, "Data": "eA=="})
        return engine.get(f"/configs/{name}")["Version"]["Index"]


@pytest.fixture(scope="module")
def shop(tmp_path_factory):
    file = tmp_path_factory.mktemp("shop") / "compose.yaml"
    db = service("data") | {"command": ["sh", "-c", WRITE.replace("$", "$$")]}
    file.write_text(json.dumps({"services": {"db": db}, "volumes": {"data": {}}}))
    with lab(f"swarmd-pa{os.getpid()}", ("m1", "w1", "w2")) as cluster:
        cluster.start()
        cluster.form(("m1",), ("w1", "w2"))
        cluster["m1"].import_hello("1")
        cluster["m1"].ctl("stack", "deploy", "-c", str(file), "shop")
        cluster["m1"].ctl("stack", "protect", "shop")
        yield Shop(cluster)


def test_a_routine_sync_writes_no_raft_entry(shop):
    def syncs_without_entry():
        index, before = shop.next_index(), shop.data_at()
        wait_for("a later time", lambda: shop.data_at() > before)
        return shop.next_index() == index + 1

    wait_for("the swarm to be at rest", syncs_without_entry, seconds=120)


def test_without_a_manager_it_runs_and_syncs_and_is_paused_only_when_alone(shop):
    shop.cluster.kill("m1")
    shop.await_copy_of_later_rows(ROWS_PER_SECOND * (GRANT_SECONDS + 5))
    shop.cluster.kill(shop.target)
    wait_for("the pause", lambda: shop.state() == "paused")
    shop.cluster[shop.target].start()
    shop.await_copy_of_later_rows(1)
    shop.manager.start()
    wait_for("all nodes", lambda: len(shop.cluster.ready(shop.manager)) == 3)
    assert shop.state() == "running"


def test_a_source_that_reaches_only_its_standby_hands_over_without_loss(shop):
    shop.cluster.cut(shop.source, from_="m1")

    def successors():
        return [
            task
            for task in shop.manager.running("shop_db")
            if task["NodeID"] != shop.task["NodeID"]
        ]

    [task] = wait_for("the handover", successors, seconds=120)
    log = wait_for(
        "its first line", lambda: shop.manager.ctl("service", "logs", "--raw", task["ID"]).stdout
    )
    assert (shop.state(), log.splitlines()[0]) == ("exited", f"found {shop.rows(shop.source)}")
    wait_for(
        "the report", lambda: "lost no writes" in shop.manager.ctl("status", check=False).stdout
    )
    shop.cluster.heal()
    wait_for(
        "the comparison of the old copy",
        lambda: "expires a week after" in str(shop.manager.engine.get("/swarmd/problems")),
        seconds=60,
    )
