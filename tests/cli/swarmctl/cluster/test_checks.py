import pytest

from cli.swarmctl.cluster.checks import join_problems, upgrade_problems
from cli.swarmctl.cluster.facts import MANAGER, WORKER, read_facts
from cli.swarmctl.cluster.selection import current_hosts, trusted_managers, unconfirmed_managers
from tests.support.cluster_hosts import DAEMON, bare, member, swarm_of

NO_PYTHON = {"python": "", "python_version": (), "has_usable_python": False}
DNF = {"package_manager": "dnf", "install_command": "dnf install"}
SECOND_HOST = {
    "a bare host": (bare(2), None),
    "apt adds venv": (bare(2, has_usable_python=False, missing_packages="python3-venv"), None),
    "apt adds Python": (bare(2, **NO_PYTHON), None),
    "Ubuntu 22.04": (bare(2, has_usable_python=False, python_version=(3, 10)), "has Python 3.10"),
    "other package managers": (
        bare(2, missing_packages="nftables", **DNF),
        "run: dnf install nftables",
    ),
    "no package manager": (
        bare(2, missing_packages="nftables", package_manager=""),
        "missing: nftables",
    ),
    "no tar": (bare(2, missing_tools=" tar"), "programs first: tar"),
    "missing system calls": (bare(2, kernel_problem="lacks openat2"), "lacks openat2"),
    "backported system calls": (bare(2, kernel="4.18.0"), None),
    "an old kernel, without Python": (
        bare(2, kernel="5.4.0-1", **NO_PYTHON),
        "kernel (5.4.0-1) is too old",
    ),
    "not Linux": (bare(2, system="FreeBSD", has_systemd=False), "needs Linux"),
    "no systemd": (bare(2, has_systemd=False), "systemd is not running"),
    "a full disk": (bare(2, free_bytes={"/srv": 2**29}), "512 MiB are free for /srv"),
    "quickstart": (bare(2, daemon="python -m swarmd"), "quickstart.sh down"),
    "a newer release": (bare(2, release="0.10.0-2027"), "newer than this swarmctl"),
    "an older release": (bare(2, release="0.1.0-2025"), None),
    "the same host name": (bare(2, hostname="h1"), "same host name as root@h1"),
    "the same address": (bare(2, ssh_address="10.0.0.1"), "same address as root@h1"),
    "one host under two names": (bare(2, hostname="h1", ssh_address="10.0.0.1"), "only once"),
    "behind NAT": (bare(2, ssh_address="10.0.0.1", advertise="192.0.2.2"), None),
    "through a tunnel": (bare(2, ssh_address="127.0.0.1"), "root@h2,advertise-addr=IP"),
    "no address": (bare(2, ssh_address=""), "an unknown address"),
    "IPv6 beside IPv4": (bare(2, ssh_address="2001:db8::2"), "same IP version"),
    "a fast clock": (bare(2, clock=(60, 61)), "60 s ahead of that of root@h1"),
    "a slow clock": (bare(2, clock=(-61, -60)), "60 s behind that of root@h1"),
    "a slow connection": (bare(2, clock=(-40, 40)), None),
    "another swarm": (member(2, WORKER), "another swarm"),
    "a locked manager": (member(2, MANAGER, state="locked"), "swarm unlock"),
    "a pending join": (member(2, WORKER, state="pending"), "state is pending"),
    "a stopped node": (bare(2, has_swarm_data=True), "systemctl start swarmd"),
}


@pytest.mark.parametrize("name", SECOND_HOST)
def test_a_host_of_a_new_swarm(name):
    target, expected = SECOND_HOST[name]
    found = join_problems([bare(1), target], None, "0.2.0")
    assert [(host, expected in text) for host, text in found] == (
        [("root@h2", True)] if expected else []
    )


def test_all_problems_of_all_hosts_are_found():
    targets = [bare(1, has_systemd=False, kernel_problem="old"), bare(2), bare(3, hostname="h2")]
    assert [host for host, _ in join_problems(targets, None, "0.2.0")] == [
        "root@h1",
        "root@h1",
        "root@h3",
    ]


def test_the_clock_of_the_workstation_does_not_matter():
    targets = [bare(1, clock=(3600, 3601)), bare(2, clock=(3601, 3602)), bare(3, clock=(0, 1))]
    assert [host for host, _ in join_problems(targets, None, "0.2.0")] == ["root@h3"]


ADDED = {
    "a new worker": (bare(3, WORKER), None),
    "one that has joined": (member(2, WORKER), None),
    "another role": (member(2, MANAGER), "node promote h2"),
    "another address": (
        member(2, WORKER, advertise="192.0.2.2"),
        "joined with the address 10.0.0.2",
    ),
    "a reinstalled node": (bare(2, WORKER), "node rm n2"),
    "a node of another swarm": (member(3, WORKER), "another swarm"),
    "a member that is none": (bare(3, ""), "not in a swarm"),
    "one node under two names": (
        member(3, membership=member(1).facts.membership),
        "same node as root@h1",
    ),
}


@pytest.mark.parametrize("name", ADDED)
def test_a_host_for_an_existing_swarm(name):
    target, expected = ADDED[name]
    found = join_problems([member(1), target], swarm_of("LW"), "0.2.0")
    assert [expected in text for _, text in found] == ([True] if expected else [])


@pytest.mark.parametrize(
    ("version", "hint"), [("0.1.0", "cluster upgrade first"), ("0.3.0", "that release's")]
)
def test_hosts_join_only_managers_of_the_same_version(version, hint):
    ((host, text),) = join_problems(
        [member(1), bare(2)], swarm_of("L", n1={"version": version}), "0.2.0"
    )
    assert (host, hint in text) == ("h1", True)


def test_an_upgrade_checks_only_the_hosts_that_it_installs():
    full = {"free_bytes": {"/opt/swarmd": 0}}
    targets = [member(1, digest="new", **full), member(2, **full), member(3, release="0.3.0-2027")]
    assert [host for host, _ in upgrade_problems(targets, swarm_of("LMM"), "0.2.0", "new")] == [
        "root@h2",
        "root@h3",
    ]


def test_a_release_that_is_installed_but_was_not_started_is_outdated():
    assert member(1, digest="new").facts.runs("new")
    assert not member(1, digest="new", daemon=DAEMON.replace("0.2.0", "0.1.0")).facts.runs("new")
    assert not member(1, digest="new", daemon="").facts.runs("new")


OWN = {
    "the saved swarm": (
        [member(1, MANAGER, cluster="x"), member(2, MANAGER, cluster="a")],
        "a",
        (),
        [2],
    ),
    "create adopts no swarm": ([member(1, MANAGER, cluster="a", nodes=1)], "", (), []),
    "create was interrupted": ([member(1, MANAGER, cluster="a", nodes=1)], "", ("root@h1",), [1]),
    "another swarm since then": ([member(1, MANAGER, cluster="a")], "", ("root@h1",), []),
    "the first member": ([member(1), member(2, cluster="a"), member(3, cluster="b")], "", (), [2]),
    "a member does not replace the saved swarm": ([member(1, cluster="b")], "a", (), []),
}


@pytest.mark.parametrize("name", OWN)
def test_which_swarm_a_command_may_change(name):
    targets, cluster_id, saved, expected = OWN[name]
    found = trusted_managers(targets, cluster_id, saved, [one.name for one in targets])
    assert [one.node_id for one in found] == [f"n{n}" for n in expected]


@pytest.mark.parametrize(
    ("role", "saved", "named", "expected"),
    [
        ("", ["root@h2"], [], ["root@h2"]),
        ("", ["root@h2"], ["root@h1"], ["root@h2"]),
        ("", ["root@down"], [], []),
        ("", ["root@down"], ["root@h1"], ["root@h1"]),
        (WORKER, ["root@down"], ["root@h1"], []),
    ],
)
def test_a_worker_that_poses_as_a_manager_is_not_asked(role, saved, named, expected):
    targets = [member(1, role, cluster="a"), member(2, cluster="a")]
    assert [one.name for one in trusted_managers(targets, "a", saved, named)] == expected


def test_a_host_that_reports_the_id_of_a_manager_must_be_confirmed():
    saved, swarm = {"root@h1": "n1", "root@h2": "n9", "root@h3": "n8"}, swarm_of("LMW")
    targets = [member(1), member(2), member(3)]
    (problem,) = unconfirmed_managers(saved, targets, swarm, ())
    assert "confirm it with --member root@h2" in problem.text
    assert not unconfirmed_managers(saved, targets, swarm, ["root@h2"])


def test_saved_hosts_follow_the_swarm():
    saved = {
        "old-name": "n1",
        "root@h2": "n2",
        "down": "n3",
        "removed": "n9",
        "never-joined": "",
        "root@h4": "",
    }
    targets = [member(1), bare(2, ""), member(4)]
    assert current_hosts(saved, targets, swarm_of("LMMW")) == {
        "root@h1": "n1",
        "root@h4": "n4",
        "down": "n3",
    }


def test_facts_are_read_among_the_output_of_login_scripts():
    lines = "hostname=a share_port=7946 free_kib_programs=1 free_kib_data=2 data_root=/d ssh_address=::ffff:10.0.0.1"
    output = "Welcome!\nhostname=motd\n" + lines.replace(" ", "\r\n")
    facts = read_facts(f"{output}\ncomplete=yes")
    assert (facts.hostname, facts.ssh_address, facts.free_bytes["/d"]) == ("a", "10.0.0.1", 2048)
    with pytest.raises(ValueError, match="incomplete"):
        read_facts(output)
