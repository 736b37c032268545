"""Three managers whose clocks are weeks wrong and minutes apart, and are then corrected."""

import json
import os
import re
import time
from datetime import datetime

import pytest

from integration.support.cluster import lab
from integration.support.host import wait_for
from integration.support.routes.application import import_image
from integration.support.routes.swarm import SHOP, Swarm
from integration.upgrades.test_from_0_4_0 import MANAGERS, STACK, order, wait_for_standby

WRONG_SECONDS = 20 * 86400
FAILOVER_SECONDS_MAX = 150
DATED = ("/services", "/secrets", "/configs", "/swarmd/volumes", "/swarmd/overview")


def errors_of_dates(answer):
    """How far each date in an answer of the API is from the true time, in days."""
    text = json.dumps(answer)
    dates = re.findall(r"2\d{3}-\d\d-\d\dT[\d:.]+Z", text)
    times = [datetime.fromisoformat(date).timestamp() for date in dates]
    times += map(float, re.findall(r'"(?:\w*At|Since|Time)": (\d{10})', text))
    return {round((moment - time.time()) / 86400) for moment in times}


def named_clocks(manager):
    return re.findall(r"NOTE: node (m\d): its clock", manager.ctl("status", check=False).stderr)


def protected_shop(cluster, directory):
    """Deploys it, and returns the host of its volume."""
    (directory / "site.conf").touch()
    (directory / "shop.json").write_text(json.dumps(STACK))
    cluster["m2"].ctl("stack", "deploy", "-q", "-c", str(directory / "shop.json"), "shop")
    cluster["m2"].ctl("stack", "protect", "--yes", "shop")
    [source] = (
        name for name in MANAGERS if (cluster[name].data_root / "volumes/shop_data").exists()
    )
    return source


def check_failover(cluster, swarm, source, orders):
    manager = cluster["m2"]
    order(swarm, source, orders)
    standby = wait_for_standby(cluster, orders)
    wait_for("a clean status", lambda: manager.ctl("status", check=False).returncode == 0)

    cluster.power_cut(source)
    ledger = standby.data_root / "volumes/shop_data/_data/orders"
    wait_for("the failover", ledger.exists, seconds=FAILOVER_SECONDS_MAX)
    wait_for("the route", lambda: swarm.ask(standby.hostname, SHOP).status == 200)
    order(swarm, standby.hostname, orders)
    assert ledger.read_text() == "".join(orders)


def test_a_protected_stack_syncs_and_fails_over_whatever_the_clocks_do(tmp_path):
    with lab(f"swarmd-ck{os.getpid()}", MANAGERS) as cluster:

        def set_clocks(seconds, fast):
            for name in MANAGERS:
                cluster.change(name, clock_seconds=seconds + 120 * (name == fast))

        set_clocks(0, fast="")
        cluster.start()
        cluster.form(MANAGERS)
        swarm, manager, orders = Swarm(cluster, MANAGERS), cluster["m2"], []
        import_image(manager)
        set_clocks(WRONG_SECONDS, fast="m1")
        wait_for("the fast clock to be named", lambda: named_clocks(manager) == ["m1"])
        wait_for("the calendar", lambda: 20 in errors_of_dates(manager.engine.get(DATED[-1])))

        source = protected_shop(cluster, tmp_path)
        for path in DATED:
            assert errors_of_dates(manager.engine.get(path)) == {20}, path
        assert errors_of_dates([task["Status"] for task in manager.engine.get("/tasks")]) == {20}
        assert errors_of_dates(manager.engine.get("/networks/ingress")) == {0}, "it is older"

        set_clocks(0, fast=source)
        wait_for("the calendar", lambda: errors_of_dates(manager.engine.get("/services")) == {0})
        assert errors_of_dates(manager.engine.get("/tasks")) == {0}
        wait_for("a valid certificate", lambda: swarm.ask(source, SHOP).status == 200)
        check_failover(cluster, swarm, source, orders)


@pytest.mark.exhaustive
@pytest.mark.parametrize("seconds", [-1200, WRONG_SECONDS])
def test_all_managers_boot_with_wrong_clocks(tmp_path, seconds):
    with lab(f"swarmd-cb{os.getpid()}", MANAGERS) as cluster:
        cluster.start()
        cluster.form(MANAGERS)
        swarm, manager, orders = Swarm(cluster, MANAGERS), cluster["m2"], []
        import_image(manager)
        source = protected_shop(cluster, tmp_path)
        order(swarm, source, orders)
        wait_for_standby(cluster, orders)

        for number, name in enumerate(MANAGERS):
            cluster.power_cut(name)
            cluster.change(name, clock_seconds=seconds + 120 * number)
        cluster.start()
        wait_for(
            "a clean status",
            lambda: manager.ctl("status", check=False).returncode == 0,
            seconds=120,
        )
        for name in MANAGERS:
            cluster.change(name, clock_seconds=0)
        wait_for("a valid certificate", lambda: swarm.ask(source, SHOP).status == 200)
        check_failover(cluster, swarm, source, orders)
