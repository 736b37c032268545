"""A swarm is backed up under load and destroyed; new hosts get everything back from the repository and the password."""

import re
from pathlib import Path

from integration.support.backed_up import (
    DATABASE,
    OTHER_NETWORK,
    PAGES,
    VOLUME,
    Shop,
    in_background,
    read_until,
    shop,
)
from integration.support.stateful import WAIT_SECONDS_MAX, wait_for


def test_every_acknowledged_row_is_served_by_new_hosts(tmp_path: Path) -> None:
    with shop(tmp_path, ("m1", "w1")) as old:
        old.deploy(("m1",), "w1", autolock=True)
        with old.client.writing():
            old.wait_for_inserts(20)
            assert old.pages() == PAGES
            acknowledged = list(old.client.acknowledged)
            old.first.ctl("backup", "now")
            old.wait_for_inserts()
        tokens = old.first.engine.get("/swarm")["JoinTokens"]
        migrations = old.first.engine.get("/tasks", filters='{"service":["shop_migrate"]}')

    with shop(tmp_path, ("new1", "w1"), OTHER_NETWORK) as new:
        manager, new.client.acknowledged = new.first, acknowledged
        refused = manager.ctl(*new.restore_arguments("wrong"), check=False)
        assert (refused.returncode, "wrong password" in refused.stderr) == (1, True), refused.stderr

        with in_background(manager, *new.restore_arguments()) as interrupted:
            output = read_until(interrupted, "waiting for a node to join in place of w1")
        assert new.pages() == PAGES
        assert manager.engine.get("/swarm")["JoinTokens"]["Worker"] != tokens["Worker"]
        assert (
            f"volume {VOLUME} has not been restored yet"
            in manager.ctl("service", "ps", "--no-trunc", DATABASE).stdout
        )
        assert "not restored" in manager.ctl("status", check=False).stdout
        unlock_after_a_restart(new, output)

        with in_background(manager, *new.restore_arguments()) as resumed:
            new.join("w1")
            output = resumed.communicate(timeout=WAIT_SECONDS_MAX)[0]
        assert resumed.returncode == 0, output
        assert f"{VOLUME} on w1: restored" in output
        assert new.server().node == "w1"
        assert "swarm restore" in manager.ctl("audit").stdout
        tasks = manager.engine.get("/tasks", filters='{"service":["shop_migrate"]}')
        assert [task["ID"] for task in tasks] == [task["ID"] for task in migrations]

        restore_the_volume_again(new)


def unlock_after_a_restart(new: Shop, output: str) -> None:
    [key] = re.findall(r"SWMKEY-\S+", output)
    new.cluster.kill("new1")
    new.cluster.start("new1")
    assert new.first.engine.get("/info")["Swarm"]["LocalNodeState"] == "locked"
    new.first.ctl("swarm", "unlock", text=key)
    wait_for("the manager", lambda: new.first.engine.get("/nodes"))


def restore_the_volume_again(new: Shop) -> None:
    """Under a new name, which changes nothing; then in place of the running database."""
    manager, restore = new.first, ("backup", "restore", "--volume", VOLUME)
    new.query("create table mistake (id integer)")
    started_at = new.server().started_at
    manager.ctl(*restore, "--as", "monday")
    assert (new.cluster["w1"].data_root / "volumes/monday/_data/pgdata/PG_VERSION").exists()
    assert new.server().started_at == started_at
    refused = manager.ctl(*restore, "--as", VOLUME, check=False)
    assert (refused.returncode, "--replace" in refused.stderr) == (1, True), refused.stderr
    manager.ctl(*restore, "--replace", "latest")
    new.server()
    assert new.query("select to_regclass('mistake')") == [[None]]
