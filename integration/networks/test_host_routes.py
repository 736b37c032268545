"""Tasks with a published port reach the private network of their host."""

import os
import re

from integration.support.cluster import lab
from integration.support.host import NOT_PULLED, wait_for


def test_ingress_avoids_a_route_and_leaves_a_later_one() -> None:
    with lab(f"swarmd-hr{os.getpid()}", hosts=("m1",)) as cluster:
        cluster.start()
        host = cluster["m1"]

        def route_of_task(address: str) -> str:
            return host.ctl("exec", "hello.1", "busybox", "ip", "route", "get", address).stdout

        host.inside("ip", "route", "add", "10.0.0.0/16", "dev", "lo", "table", "77")
        host.init()
        host.import_hello("1")
        host.create_hello(*NOT_PULLED, "--update-monitor", "100ms")
        [config] = host.engine.get("/networks/ingress")["IPAM"]["Config"]
        assert config["Subnet"] == "10.255.0.0/24"
        assert " via " in route_of_task("10.0.0.9")

        host.inside("ip", "route", "add", "10.255.0.0/16", "dev", "lo")
        assert " via " not in route_of_task("10.255.0.9")
        wait_for("the move", lambda: host.engine.get("/networks/ingress")["IPAM"]["Config"][1:])
        [command] = re.findall("`swarmctl (.*)`", host.ctl("status").stderr)
        with host.load() as load:
            host.ctl(*command.split())
        assert not load.failures
        wait_for("the end of the note", lambda: "overlap" not in host.ctl("status").stderr)
        assert " via " in route_of_task("10.255.0.9")

        for driver, subnet in (("overlay", "10.0.7.0/24"), ("bridge", "10.0.8.0/24")):
            created = host.ctl(
                "network", "create", "-d", driver, "--subnet", subnet, f"my-{driver}"
            )
            assert f"subnet {subnet} overlaps the route 10.0.0.0/16" in created.stderr
