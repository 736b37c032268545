"""Restore points follow their volumes from one standby to the next, judged by the files after a rewind."""

import os
from contextlib import contextmanager

import pytest

from cli.lab import wait
from integration.support.cluster import lab
from integration.support.releases.gated_stack import gated_stack
from integration.support.releases.migrated_stack import MigratedStack
from integration.support.routes.application import import_image

pytestmark = pytest.mark.exhaustive
THREE = ("m1", "m2", "m3")


def wait_for(what, look):
    return wait.wait_for(what, look, seconds=120, pause=0.5)


@contextmanager
def rewound_afterwards(managers, workers, *protect, spare=()):
    """Yields a stack after its migration. Then the migration must be rewound, and that undone."""
    hosts = (*managers, *workers, *spare)
    with lab(
        f"swarmd-rh{os.getpid()}", hosts, disk_bytes=3 << 30, file_systems=("ext4", "xfs")
    ) as cluster:
        cluster.start()
        cluster.form(managers, workers)
        import_image(cluster["m1"])
        with gated_stack(cluster) as stack:
            site = MigratedStack(stack, megabytes=8)
            past = site.set_up(*protect)
            site.release(2).expect_exit(0)
            yield site
            wait_for_points(site)
            present = site.files()
            stack.start("rewind", "--yes", "--before-release", "2").expect_exit(0)
            assert (site.files(), site.builds()) == (past, {"1"})
            stack.start("rewind", "--yes", "--undo").expect_exit(0)
            assert site.files() == present
            roots = [cluster[name].data_root / "volumes" for name in hosts]
            for pattern in (".standbys/*.archive", ".draft-*", "*-standby-*"):
                assert [path for root in roots for path in root.glob(pattern)] == []


def listing(site):
    done = site.stack.manager.ctl("stack", "rewind", site.stack.name, check=False)
    assert "were lost" not in done.stderr
    return done


def wait_for_points(site):
    def is_whole():
        done = listing(site)
        return "before release 2" in done.stdout and not done.stderr

    wait_for("all restore points", is_whole)


def standby_hosts(site):
    found = site.stack.manager.engine.get("/swarmd/volumes")["Standbys"]
    return [standby["Node"] for standby in found if standby["DataAt"]]


def reboot(site, name):
    """The steps of ``cluster reboot`` for one host, with a power cut as the reboot."""
    stack, cluster = site.stack, site.stack.cluster

    def wait_for_step(**query):
        path = f"/swarmd/operations/reboot/{name}"
        wait_for(
            str(query), lambda: stack.manager.engine.get(path, **query)["State"] == "succeeded"
        )

    site.write(f"before-{name}", os.urandom(50_000))
    stack.manager.ctl("node", "update", "--availability", "pause", name)
    if site.host() == name:
        stack.manager.ctl("volume", "move", f"{stack.name}_data", *standby_hosts(site))
    wait_for_step(step="leave")
    cluster.power_cut(name)
    cluster.start(name)
    words = ("node", "update", "--availability", "active", name)
    wait_for("a leader", lambda: not stack.manager.ctl(*words, check=False).returncode)
    wait_for_step()
    wait_for_step(points="1")


@pytest.mark.parametrize("hosts", [(THREE, ()), (("m1",), ("w1",))], ids=["three", "two"])
def test_points_survive_a_rolling_reboot(hosts):
    with rewound_afterwards(*hosts, "--failover-after", "never") as site:
        pending = set(site.stack.cluster.hosts)
        while pending:
            name = site.host() if site.host() in pending else min(pending)
            reboot(site, name)
            pending.remove(name)


def test_points_survive_a_power_cut_of_their_host_and_a_failover():
    with rewound_afterwards(THREE, ()) as site:
        stack, cluster = site.stack, site.stack.cluster
        source, (standby,) = site.host(), standby_hosts(site)
        (third,) = set(THREE) - {source, standby}
        stack.manager = cluster[third]
        cluster.power_cut(standby)
        wait_for("new points", lambda: listing(site).stderr.count("earlier restore points"))
        site.write("order", os.urandom(50_000))
        site.release(3).expect_exit(0)
        assert "before release 3" in listing(site).stdout
        assert f"on node {standby}, which is down" in listing(site).stderr
        cluster.start(standby)
        wait_for_points(site)

        cluster.power_cut(source)
        wait_for("the failover", lambda: site.host() == third)
        wait_for_points(site)
        cluster.start(source)


def test_points_of_a_local_standby_move_to_a_second_host():
    with rewound_afterwards(("m1",), (), "--failover-after", "never", spare=("w1",)) as site:
        command = site.stack.manager.ctl("swarm", "join-token", "worker").stdout
        site.stack.cluster["w1"].ctl(
            "swarm", "join", "--token", *command.split("--token")[1].split()[:2]
        )
        wait_for("a remote standby", lambda: standby_hosts(site) == ["w1"])
