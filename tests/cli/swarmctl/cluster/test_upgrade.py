"""The order of an upgrade and its guards, with hosts that exist only in memory."""

import contextlib
import itertools
from dataclasses import replace

import pytest

from cli.swarmctl.cluster import inventory, restarts, survey, upgrade
from cli.swarmctl.cluster.facts import MANAGER, Membership
from cli.swarmctl.cluster.fleet import Fleet, ProblemsError
from cli.swarmctl.cluster.hosts import Host
from cli.swarmctl.cluster.release import Release
from cli.swarmctl.cluster.rollout import restart_problems, upgrade_order
from cli.swarmctl.cluster.ssh import HostError
from tests.support.cluster_hosts import member, swarm_of

RELEASE = Release({}, "new", b"")


def test_managers_come_first_and_the_leader_last():
    swarm = swarm_of("WLMWM")
    assert [node.id for node in upgrade_order(swarm, swarm.nodes)] == ["n3", "n5", "n1", "n4", "n2"]
    assert [node.id for node in upgrade_order(swarm, {"n2", "n4"})] == ["n4", "n2"]


@pytest.mark.parametrize(
    ("swarm", "outdated", "expected"),
    [
        (swarm_of("LMMW"), "n1 n4", None),
        (swarm_of("LW"), "n1", None),
        (swarm_of("LMW"), "n3", None),
        (swarm_of("LMW"), "n2", "one of two managers"),
        (swarm_of("MMM"), "n1", "no leader"),
        (swarm_of("LMM", n3={"is_reachable": False}), "n2", "unreachable"),
        (swarm_of("LMMW", n4={"is_ready": False}), "n2", "not Ready"),
        (swarm_of("LMMW", n4={"role": "manager"}), "n2", "promotion"),
    ],
)
def test_when_a_node_may_be_restarted(swarm, outdated, expected):
    found = restart_problems(swarm, outdated.split())
    assert [expected in text for _, text in found] == ([True] if expected else [])


@pytest.mark.parametrize("count", range(2, 8))
def test_the_quorum_survives_any_permitted_restart(count):
    permitted = 0
    for reachable in itertools.product((True, False), repeat=count):
        changes = {f"n{number}": {"is_reachable": one} for number, one in enumerate(reachable, 1)}
        swarm = swarm_of("L" + "M" * (count - 1), **changes)
        if not list(restart_problems(swarm, swarm.nodes)):
            permitted += 1
            assert sum(reachable) - 1 > count // 2
    assert permitted == (count > 2)


class Hosts:
    """A swarm whose hosts record what is done to them. ``after`` changes it when a step has been done."""

    def __init__(self, monkeypatch, roles):
        self.swarm, self.steps, self.after = swarm_of(roles), [], {}
        self.upgraded, self.silent, self.broken = set(), set(), set()
        self.reported = {}
        """Facts that differ, by node ID."""
        self.seconds, self.has_restic, self.has_haproxy = 0.0, True, True
        for module in (survey, upgrade):
            monkeypatch.setattr(module, "inspect_host", self.inspect)
        for module in (survey, restarts):
            monkeypatch.setattr(module, "fetch_swarm", self.fetch_swarm)
        monkeypatch.setattr(restarts, "check_quorum", self.fetch_swarm)
        monkeypatch.setattr(upgrade, "prepare", lambda session, _: self.do(f"build {session.id}"))
        monkeypatch.setattr(upgrade, "activate", self.activate)
        monkeypatch.setattr(upgrade.snapshot_file, "save", lambda *_: self.do("snapshot"))
        monkeypatch.setattr(upgrade, "check_overlay", lambda *_: self.do("overlay"))

    def read(self):
        return self.seconds

    def sleep(self, seconds):
        self.seconds += 10 * seconds

    def do(self, step):
        if step in self.broken:
            raise HostError(f"{step} failed")
        self.steps.append(step)
        self.after.get(step, lambda: None)()

    def inspect(self, session, _release, _on_wait=None):
        cluster = "ours" if self.swarm.nodes[session.id].manager_address else ""
        return member(
            session.id[1:],
            cluster=cluster,
            digest="new" if session.id in self.upgraded else "",
            has_restic=self.has_restic,
            has_haproxy=self.has_haproxy,
            install_command="apt-get install",
            **self.reported.get(session.id, {}),
        ).facts

    def fetch_swarm(self, session):
        self.respond(session.id)
        return self.swarm

    def respond(self, node_id):
        if node_id in self.silent:
            raise HostError("no response")

    def activate(self, session, _release):
        self.do(f"restart {session.id}")
        self.upgraded.add(session.id)

    def fleet(self, without=()):
        ids = (id_ for id_ in self.swarm.nodes if id_ not in without)
        return Fleet({f"root@h{id_[1:]}": Session(self, id_) for id_ in ids}, self)

    def run(self, *, without=(), dry_run=False, members=None):
        fleet, saved = self.fleet(without), inventory.load("default")
        members = fleet.sessions if members is None else members
        return upgrade.upgrade_hosts(fleet, RELEASE, saved, members, dry_run=dry_run)

    @property
    def restarted(self):
        return [step.split()[1] for step in self.steps if step.startswith("restart")]


class Session:
    """A session, and its client."""

    def __init__(self, hosts, node_id):
        self.host, self.id, self._hosts = Host(f"root@h{node_id[1:]}"), node_id, hosts

    def connect(self):
        pass

    def run(self, line):
        """The checks for restic and HAProxy: the installer has installed them everywhere but on n2."""
        if "haproxy" in line:
            return "missing\n" if self.id == "n2" else ""
        return "rocky 9.4" if self.id == "n2" else "restic 0.14.0 compiled\ndebian 12"

    def api(self):
        return contextlib.nullcontext(self)

    def on_node(self, node_id):
        return Session(self._hosts, node_id)

    def get(self, _path):
        self._hosts.respond(self.id)

    stream = get


@pytest.fixture
def hosts(monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    return Hosts(monkeypatch, "LMMW")


def problems_of(hosts, **options):
    with pytest.raises(ProblemsError) as raised:
        hosts.run(**options)
    return dict(raised.value.problems)


def test_all_hosts_build_and_a_snapshot_is_saved_before_the_first_restart(hosts):
    hosts.run()
    assert sorted(hosts.steps[:4]) == [f"build n{number}" for number in (1, 2, 3, 4)]
    assert hosts.steps[4:] == [
        "snapshot",
        "restart n2",
        "restart n3",
        "restart n4",
        "restart n1",
        "overlay",
    ]


def test_a_dry_run_and_a_repeated_run_change_nothing(hosts):
    assert [line.split(":")[0].strip() for line in hosts.run(dry_run=True)[1:]] == [
        f"root@h{n}" for n in (2, 3, 4, 1)
    ]
    assert not inventory.directory().exists()
    hosts.upgraded = set(hosts.swarm.nodes)
    hosts.run()
    assert hosts.steps == ["overlay"]


@pytest.mark.parametrize("step", ["build n4", "snapshot"])
def test_nothing_restarts_after_a_failed_build_or_snapshot(hosts, step):
    hosts.broken.add(step)
    assert list(problems_of(hosts).values()) == [f"{step} failed"]
    assert hosts.restarted == []


def test_a_new_leader_is_upgraded_last(hosts):
    hosts.after["restart n2"] = lambda: setattr(hosts, "swarm", swarm_of("MMLW"))
    hosts.run()
    assert hosts.restarted == ["n2", "n1", "n4", "n3"]


@pytest.mark.parametrize(("number", "restarted"), [(2, ["n2"]), (4, ["n2", "n3", "n4"])])
def test_it_stops_at_a_node_that_is_still_listed_as_ready_but_does_not_respond(
    hosts, number, restarted
):
    hosts.after[f"restart n{number}"] = lambda: hosts.silent.add(f"n{number}")
    assert "did not come back" in problems_of(hosts)[f"root@h{number}"]
    assert hosts.restarted == restarted

    hosts.after.clear()
    hosts.silent.clear()
    hosts.run()
    assert hosts.restarted == ["n2", "n3", "n4", "n1"]


def test_a_manager_that_fails_during_the_upgrade_prevents_the_next_restart(hosts):
    hosts.after["snapshot"] = lambda: hosts.silent.add("n3")
    assert "does not respond" in problems_of(hosts)["root@h3"]
    assert hosts.restarted == []


def test_a_node_without_an_ssh_destination_is_not_skipped(hosts):
    assert "--member USER@10.0.0.4" in problems_of(hosts, without={"n4"})["h4"]
    assert hosts.steps == []


def test_a_node_that_joins_during_the_upgrade_is_not_reported_as_upgraded(hosts):
    grown = replace(hosts.swarm, nodes=swarm_of("LMMWW").nodes)
    hosts.after["restart n2"] = lambda: setattr(hosts, "swarm", grown)
    assert "joined during the upgrade" in problems_of(hosts)["h5"]


def test_a_failed_installation_of_haproxy_is_a_warning(hosts, capsys):
    hosts.has_haproxy = False
    hosts.run()
    (warning,) = (line for line in capsys.readouterr().out.splitlines() if "HAProxy" in line)
    assert warning.startswith("WARNING: root@h2: HAProxy is not installed")
    assert len(hosts.restarted) == 4


def test_a_host_that_the_lock_files_do_not_cover_is_a_warning(hosts, monkeypatch, capsys):
    monkeypatch.setattr(upgrade, "prepare", lambda session, _: {"n2": "unlocked"}.get(session.id))
    hosts.run()
    warnings = [line for line in capsys.readouterr().out.splitlines() if "unlocked" in line]
    assert warnings == ["WARNING: root@h2: unlocked"]
    assert len(hosts.restarted) == 4


def test_a_failed_installation_of_restic_is_a_warning(hosts, capsys):
    hosts.has_restic = False
    hosts.run()
    (warning,) = (line for line in capsys.readouterr().out.splitlines() if "restic" in line)
    assert warning.startswith("WARNING: root@h2: restic is not installed")
    assert "enable the EPEL repository, and run `dnf install restic`" in warning
    assert len(hosts.restarted) == 4


@pytest.mark.parametrize(
    ("facts", "advice"),
    [
        ({"membership": Membership(), "daemon": ""}, "systemctl start swarmd"),
        ({"membership": Membership(state="locked")}, "swarm unlock"),
    ],
)
def test_a_stopped_or_locked_node_stays_saved(hosts, facts, advice):
    hosts.run()
    saved = inventory.load("default")
    hosts.reported["n2"] = facts
    assert survey.survey(hosts.fleet(), RELEASE, saved, {}).hosts == saved.hosts
    ((host, text),) = problems_of(hosts, members=()).items()
    assert (host, advice in text) == ("root@h2", True)


def test_a_host_that_has_left_is_to_be_removed_by_its_node_id(hosts):
    hosts.run()
    hosts.swarm = swarm_of("LMMW", n4={"is_ready": False})
    hosts.reported["n4"] = {"membership": Membership(), "has_swarm_data": False}
    ((host, text),) = problems_of(hosts, members=()).items()
    assert (host, text.endswith("remove it with swarmctl node rm n4")) == ("h4", True)


def test_a_new_manager_must_be_confirmed_if_all_saved_ones_were_demoted(hosts):
    hosts.run()
    hosts.swarm = swarm_of("WWWL")
    ((_, text),) = problems_of(hosts, members=()).items()
    assert text.endswith("with --member root@h4")

    saved, roles = inventory.load("default"), {"root@h1": MANAGER}
    created = survey.survey(hosts.fleet(), RELEASE, saved, roles, may_create=True)
    assert (created.targets, created.problems) == ([], [("swarm", text)])

    hosts.run(members=["root@h4"])
    assert inventory.load("default").managers == ("root@h4",)
