"""``route logs`` and ``service stats`` in a real swarm, through a manager that does not lead."""

import asyncio
import contextlib
import json
import re
import subprocess
from types import SimpleNamespace

import pytest

from common.metrics.requests import RequestQuery
from common.protocol.network_records import RouterRecord
from integration.support import fork_server
from integration.support.host import wait_for
from integration.support.lone_router import lone_router, send
from integration.support.routes.application import IMAGE
from integration.support.routes.swarm import SHOP, Site, routed_swarm
from manager.api.reports import OwnReports

MANAGERS = ("m1", "m2", "m3")


@pytest.fixture(scope="module")
def swarm():
    with routed_swarm(MANAGERS, ("w1",)) as made:
        for name, variable in (("broken", "FAIL=100"), ("slow", "SLOW=1")):
            flags = made.flags_of(Site(name, [f"{SHOP}/{name}"], 1, 1))
            made.ctl("service", "create", *flags, f"--env={variable}", IMAGE)
        yield made


def follower_of(cluster):
    return cluster[next(name for name in MANAGERS if name != cluster.leader())]


@pytest.mark.exhaustive
def test_failed_and_slow_requests_come_from_all_routers(swarm):
    manager, nodes = follower_of(swarm.cluster), list(swarm.cluster.hosts)
    for node in nodes:
        assert swarm.ask(node, f"{SHOP}/broken/page?token=s3cret").status == 500
    assert swarm.ask("w1", f"{SHOP}/slow/page").status == 200

    def listed(*flags):
        template = "{{.Node}} {{.Service}} {{.Status}} {{.Path}}"
        return manager.ctl("route", "logs", SHOP, "--format", template, *flags).stdout.splitlines()

    wait_for("the slow request", lambda: listed("--slower-than=1s") == ["w1 slow 200 /slow/page"])
    assert listed("--status=5xx", "--since=5m")[-4:] == [
        f"{node} broken 500 /broken/page" for node in nodes
    ]
    stats = manager.ctl("service", "stats", "slow")
    assert stats.stderr == ""
    assert re.search(r"( / 1\d{3}ms){2} +\S+ / \d+ *\n\nSERVICE +SLOWEST", stats.stdout), (
        stats.stdout
    )
    assert f"GET {SHOP}/slow/page " in stats.stdout


@contextlib.contextmanager
def following(host, output):
    words = ("-H", host.socket, "route", "logs", "--follow", "--status=5xx", "--format=json")
    command = (host.release.python, "-m", fork_server.SWARMCTL, *words)
    with (
        output.open("w") as file,
        subprocess.Popen(command, stdout=file, env=host.release.environment) as process,
    ):
        try:
            yield
        finally:
            process.kill()


@pytest.mark.exhaustive
def test_follow_survives_restarts_of_a_router_of_the_leader_and_of_its_manager(swarm, tmp_path):
    cluster, output, sent = swarm.cluster, tmp_path / "requests", []
    manager, leader = follower_of(cluster), cluster.leader()
    own = next(name for name in MANAGERS if cluster[name] is manager)

    def shown():
        lines = output.read_text().split("\n")[:-1]
        return [path for line in lines if "/follow/" in (path := json.loads(line)["Path"])]

    def fail_at(*nodes):
        for node in nodes:
            sent.append(f"/broken/follow/{len(sent)}")
            assert swarm.ask(node, SHOP + sent[-1]).status // 100 == 5

    def wait_for_all():
        wait_for("the requests", lambda: set(shown()) == set(sent))

    with following(manager, output):
        for victim in ("w1", leader, own):
            fail_at(*cluster.hosts)
            wait_for_all()
            cluster.kill(victim)
            fail_at(*cluster.running)
            if victim != own:
                wait_for_all()
            cluster.start(victim)
            wait_for(
                "all routers",
                lambda: manager.ctl("route", "logs", check=False).returncode == 0,
            )
        fail_at(*cluster.hosts)
        wait_for_all()
    assert sorted(shown()) == sorted(sent)


@pytest.mark.parametrize("has_access_log", [False, True])
async def test_a_follower_that_is_behind_gets_a_routers_requests_in_pages(tmp_path, has_access_log):
    async with lone_router(tmp_path) as lone, asyncio.timeout(30):
        lone.put(RouterRecord(has_access_log=has_access_log))
        lone.serve("shop", "shop.test", [])
        await lone.sync()
        reports = OwnReports(None, SimpleNamespace(monitor=lone.router.log))
        log, seen = await reports.requests(RequestQuery()), []
        for number in range(5):
            assert (await send("shop.test", f"/{number}"))[0] == 503
        while len(seen) < 5:
            await asyncio.sleep(0.01)
            log = await reports.requests(RequestQuery(count_max=2, after=log.cursor))
            assert not log.is_cut
            seen += (one.path for one in log.requests)
    assert seen == [f"/{number}" for number in range(5)]
