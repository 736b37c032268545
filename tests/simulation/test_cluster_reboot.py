"""``swarmctl cluster reboot`` against a leader's API and loops, in virtual time. Only ssh and Raft are replaced."""

import contextlib
from dataclasses import replace
from types import SimpleNamespace

import pytest

from cli.swarmctl.client import ApiError, Client
from cli.swarmctl.cluster import commands, fleet, host_steps, reboot, survey
from cli.swarmctl.cluster.facts import Facts, Membership, read_swarm
from cli.swarmctl.cluster.release import REMOTE, Release
from cli.swarmctl.cluster.ssh import HostError
from common.services.disconnect import is_leased
from common.version import VERSION
from manager.data.standbys.archives import MissingPoints
from manager.status.progress import reboots
from tests.simulation import virtual_swarmctl
from tests.simulation.operated_swarm import DATABASE, Hosts, operated_swarm
from tests.support.careless_operator import MANAGER

BOOT_SECONDS = 25


class Cluster:
    """A protected database on w1, and a service with an unprotected volume on w2."""

    def __init__(self, site, hosts):
        self.site, self.hosts, self.state = site, hosts, hosts.world.state
        self.rebooted, self.tasks_at_reboot, self.back_at = [], {}, {}
        self.required, self.faults, self.version = set(), {}, VERSION

    def run(self, line, exit_code=0):
        code, text = self.site.swarmctl(*line.split())
        assert code == exit_code, text
        return text

    def deploy(self):
        for name in (MANAGER, "w2", "w3"):
            self.run(f"node update --availability pause {name}")
        self.run(
            f"service create -d --name db -l com.docker.stack.namespace=shop --mount src=data,dst=/data {DATABASE}"
        )
        self.site.wait(3)
        self.run("node update --availability active w2")
        self.run("node update --availability pause w1")
        self.run("service create -d --name wiki --mount src=pages,dst=/data ok:1")
        self.site.wait(3)
        for name in (MANAGER, "w1"):
            self.run(f"node update --availability active {name}")
        self.run("service create -d --name web --replicas 3 ok:1")
        self.run("stack protect shop")

    def reboot(self, flags="", exit_code=0):
        members = " ".join(f"--member={name}" for name in self.state.nodes)
        return self.run(f"cluster reboot --timeout 90s {members} {flags}", exit_code)

    def specs(self):
        return {node.id: node.spec for node in self.state.nodes.values()}

    def read_swarm(self, *responses):
        swarm = read_swarm(*responses)
        leader = replace(
            swarm.nodes[MANAGER],
            manager_address="m:2377",
            is_leader=True,
            is_reachable=True,
            version=self.version,
        )
        return replace(swarm, nodes={**swarm.nodes, MANAGER: leader})

    def inspect(self, session, *_):
        cluster_id = self.state.cluster().id * (session.name == MANAGER)
        membership = Membership(state="active", node_id=session.name, cluster_id=cluster_id)
        return Facts(hostname=session.name, membership=membership)


class Session:
    def __init__(self, cluster, host):
        self.host, self.name, self._cluster = host, host.destination, cluster
        self.connect = self.disconnect = self.close = lambda: None

    def _boot_id(self):
        if self._cluster.faults.get(self.name) == "runs swarmctl":
            return reboot.BOOT_ID.read_text().strip()
        return f"{self.name}-{self._cluster.rebooted.count(self.name)}"

    def run_script(self, script):
        required = "yes" if self.name in self._cluster.required else "no"
        answer = f"required={required}" * script.startswith("if_required=yes")
        return f"id={self._boot_id()}\nuptime=9\nstarts_swarmd=yes\n{answer}"

    def run(self, line, _data=b""):
        cluster, name, site = self._cluster, self.name, self._cluster.site
        fault = cluster.faults.get(name)
        if "systemctl reboot" in line:
            if fault in ("refuses", "ignores"):
                return "Operation inhibited\ncode=1" if fault == "refuses" else "code=0"
            cluster.rebooted.append(name)
            tasks = cluster.state.tasks.values()
            cluster.tasks_at_reboot[name] = [
                task for task in tasks if task.status.state.name == "RUNNING"
            ]
            cluster.back_at[name] = site.now() + BOOT_SECONDS
            site.cut_power(name)
        if name in cluster.back_at:
            if site.now() < cluster.back_at[name] or fault == "stays down":
                raise HostError("Connection refused")
            self._cluster.back_at.pop(name)
            site.bring_back(name)
            if fault == "breaks a service":
                cluster.run("service update -d --constraint-add node.labels.gone==1 wiki")
        return self._boot_id()

    @contextlib.contextmanager
    def api(self):
        try:
            yield Client("unix:///simulated", {})
        except ApiError as error:
            raise HostError(str(error)) from error


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    hosts = Hosts()
    with operated_swarm(0, tmp_path, lambda: hosts) as site:
        made = Cluster(site, hosts)
        made.deploy()
        monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
        monkeypatch.setattr(virtual_swarmctl, "COMMAND_SECONDS_MAX", 3600)
        monkeypatch.setattr(
            commands, "own_release", lambda: Release({f"{REMOTE}/boot.sh": b""}, "", b"")
        )
        monkeypatch.setattr(fleet, "Session", lambda host, _: Session(made, host))
        monkeypatch.setattr(survey, "inspect_host", made.inspect)
        monkeypatch.setattr(host_steps, "read_swarm", made.read_swarm)
        monkeypatch.setattr(Client, "on_node", lambda *_: {})  # simulated hosts have no API
        yield made


def test_every_host_reboots_empty_and_no_write_is_lost(cluster):
    before = cluster.specs()
    plan = cluster.reboot("--dry-run")
    assert "reboot worker w1\n    hands over volume data" in plan
    assert "reboot worker w2\n    keeps volume pages, and stops service wiki" in plan
    assert "there is no quorum" in plan
    assert not cluster.rebooted

    assert "Rebooted 4 of 4 hosts" in cluster.reboot()

    assert cluster.rebooted == ["w2", "w3", "w1", MANAGER]
    for name, tasks in cluster.tasks_at_reboot.items():
        nodes = {task.service_name: task.node_id for task in tasks}
        assert name not in {task.node_id for task in tasks}
        assert "db" in nodes
        assert nodes.get("wiki") == (None if name == "w2" else "w2")
    rows = cluster.hosts.reachable_data()
    assert rows == list(range(1, len(rows) + 1))
    assert cluster.specs() == before
    assert not cluster.state.recoveries


def test_a_host_that_stays_down_ends_the_run_and_a_repeat_reboots_no_host_twice(cluster):
    before, cluster.faults["w3"] = cluster.specs(), "stays down"
    text = cluster.reboot(exit_code=1)
    assert "did not come back within 90 s: Connection refused" in text
    assert "node update --availability pause w3" in text
    assert "not Ready" in cluster.reboot(exit_code=1)
    assert cluster.rebooted == ["w2", "w3"]

    cluster.site.bring_back("w3")
    assert "Rebooted 2 of 4 hosts" in cluster.reboot()
    assert cluster.rebooted == ["w2", "w3", "w1", MANAGER]
    assert cluster.specs() == before


@pytest.mark.parametrize(
    ("fault", "message", "availability"),
    [
        ("refuses", "systemctl reboot failed: Operation inhibited", "active"),
        ("ignores", "its boot ID is unchanged", "drain"),
        ("runs swarmctl", "run it on a machine outside the swarm", "active"),
    ],
)
def test_a_host_that_does_not_reboot_is_a_failure(cluster, fault, message, availability):
    before, cluster.faults["w2"], cluster.required = cluster.specs(), fault, {"w2"}
    assert message in cluster.reboot(exit_code=1)
    assert (cluster.rebooted, cluster.specs()["w2"].availability.value) == ([], availability)
    cluster.faults.clear()
    cluster.reboot("--if-required")
    assert (cluster.rebooted, cluster.specs()) == (["w2"], before)


def test_a_service_that_does_not_return_stops_the_run_and_the_next_one(cluster):
    cluster.faults["w2"] = "breaks a service"
    assert "waiting for service wiki" in cluster.reboot(exit_code=1)
    assert "Nothing was changed" in cluster.reboot(exit_code=1)
    assert cluster.rebooted == ["w2"]


def test_a_standby_that_is_not_current_or_an_older_manager_prevents_the_run(cluster):
    cluster.hosts.agents.unreachable.update(("w2", MANAGER))
    cluster.site.wait(60)
    assert "waiting for the standby of volume data" in cluster.reboot(exit_code=1)
    cluster.version = "0.4.0"
    assert "cluster upgrade first" in cluster.reboot(exit_code=1)
    assert not cluster.rebooted


@pytest.mark.parametrize("required", [["w1"], [MANAGER], ["w1", MANAGER]])
def test_with_two_hosts_the_database_keeps_running_and_ends_on_the_worker(cluster, required):
    cluster.run("node update --availability pause w2")
    cluster.required = required
    cluster.reboot("--if-required")
    assert (cluster.rebooted, list(cluster.hosts.databases)) == (required, ["w1"])
    for name, tasks in cluster.tasks_at_reboot.items():
        [database] = (task for task in tasks if task.service_name == "db")
        assert not (name == MANAGER and is_leased(database)), "no node could renew its lease"


def test_tasks_that_no_other_node_can_run_do_not_hold_the_drain_until_its_deadline(cluster):
    cluster.run(
        "service create --name files --replicas 2 --constraint node.id==w2 --update-order start-first "
        "--mount type=bind,src=/srv/files,dst=/files ok:1"
    )
    before, cluster.required = cluster.specs(), {"w2"}
    assert "service files writes to the bind mount at /files" in cluster.reboot("--if-required")
    assert (cluster.rebooted, cluster.specs()) == (["w2"], before)


def test_a_protected_volume_stays_if_the_standbys_host_lacks_a_bind(cluster, monkeypatch):
    reason = SimpleNamespace(text=lambda _: "it lacks /srv/uploads")
    monkeypatch.setattr(reboots, "why_host_unfit", lambda *_: reason)
    cluster.required = {"w1"}
    text = cluster.reboot("--if-required")
    assert "keeps volume data, and stops service db" in text
    assert "volume data cannot be handed over: it lacks /srv/uploads" in text
    assert not cluster.state.moves


def test_a_request_that_times_out_is_repeated(cluster, monkeypatch):
    errors, follow = [HostError("no response from swarmd: timed out")], reboot.follow

    def late_once(*arguments, **keywords):
        if errors:
            raise errors.pop()
        return follow(*arguments, **keywords)

    monkeypatch.setattr(reboot, "follow", late_once)
    assert "All checks passed" in cluster.reboot("--dry-run")
    assert not errors


@pytest.mark.parametrize("kind", ["lost", "transferring"])
def test_missing_restore_points_are_one_warning_and_no_failure(cluster, monkeypatch, kind):
    monkeypatch.setattr(reboots, "missing_points", lambda *_: [MissingPoints(kind, "missing")])
    cluster.required = {"w2", "w3"}
    assert cluster.reboot("--if-required").count("WARNING: missing") == 1
    assert cluster.rebooted == ["w2", "w3"]
