"""``swarmctl cluster`` over real ssh, with the real installer and real daemons."""

import json
import stat
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from integration.support import ledger
from integration.support.host import REPOSITORY, wait_for
from integration.support.ssh_hosts import (
    BUILDS,
    COMMAND_SECONDS_MAX,
    FAIL_START,
    STALL_BUILD,
    SshHosts,
    ssh_hosts,
)

MANAGERS = ("m1", "m2", "m3")
CREATE = ("cluster", "create", *(f"--manager=root@{name}" for name in MANAGERS))
CLUSTERS = "/run/home/.config/swarmctl/clusters"
FIRST_ROW = "-1"
INPUT = "add table inet test; add chain inet test in { type filter hook input priority -10; }; add rule inet test in"
WITHOUT_WAITING = (
    "from cli.swarmctl.cluster import overlay_test; overlay_test.CONVERGE_SECONDS_MAX = 0; "
    "from cli.swarmctl.main import main; main()"
)


@pytest.fixture
def lab() -> Iterator[SshHosts]:
    with ssh_hosts((*MANAGERS, "w1")) as made:
        yield made


def output(done: subprocess.CompletedProcess[str], exit_code: int = 0) -> str:
    assert done.returncode == exit_code, done.stdout + done.stderr
    text = done.stdout + done.stderr
    assert "SWMTKN" not in text
    return text


def on(lab: SshHosts, name: str, *words: str) -> str:
    return lab[name].run("/usr/local/bin/swarmctl", *words).stdout.strip()


def all_problems_are_reported_together_and_nothing_changes(lab: SshHosts) -> None:
    lab["m2"].run(
        "nft",
        f"{INPUT} tcp dport 2377 reject with tcp reset; add rule inet test in udp dport 4789 drop",
    )
    lab["m3"].run(
        "sh",
        "-c",
        "hostname m1; mount -o remount,size=100m /opt; ip link add v up type vxlan id 1 dstport 4789",
    )

    report = output(lab.swarmctl(*CREATE, "--worker=guest@w1", "--worker=root@stranger"), 1)

    lab["m2"].run("nft", "delete table inet test")
    lab["m3"].run("sh", "-c", "hostname m3; mount -o remount,size=2g /opt; ip link del v")
    for text in (
        f"2377/tcp, 4789/udp at {lab.addresses['m2']} cannot be reached from root@m1, root@m3",
        "has the same host name as root@m1",
        "only 100 MiB are free for /opt/swarmd",
        "uses 4789/udp",
        "log in as root, or as a user with sudo",
        "Host key verification failed",
        "6 problems",
        "Nothing was changed.",
    ):
        assert text in report
    assert not any(host.path("/opt/swarmd").exists() for host in lab.hosts.values())


def a_dry_run_prints_the_plan(lab: SshHosts) -> None:
    plan = output(lab.swarmctl(*CREATE, "--dry-run"))
    assert f"create the swarm at {lab.addresses['m1']}" in plan
    assert f"join as a manager at {lab.addresses['m3']}" in plan
    assert not any(host.path("/opt/swarmd").exists() for host in lab.hosts.values())
    assert not lab.workstation.path(CLUSTERS).exists()


def create_resumes_after_an_interrupt(lab: SshHosts) -> None:
    lab["m2"].path(STALL_BUILD).touch()
    with ThreadPoolExecutor() as pool:
        running = pool.submit(lab.swarmctl, *CREATE)
        try:
            wait_for(
                "the builds",
                lambda: running.done() or all(lab[name].path(BUILDS).exists() for name in MANAGERS),
                seconds=COMMAND_SECONDS_MAX,  # checking and unpacking on three hosts takes up to 25 s of CPU time
            )
            assert not running.done(), output(running.result())
            pid = lab.workstation.run("pgrep", "-f", "cluster create").stdout.strip()
            lab.workstation.run("kill", "-INT", pid)
            assert "Run the same command again to resume" in output(running.result(), 130)
        finally:
            lab["m2"].path(STALL_BUILD).unlink()  # or the pool would wait for the command

    report = output(lab.swarmctl(*CREATE))

    assert "carries TCP and 1450-byte packets between 3 nodes" in report
    assert "export DOCKER_HOST=ssh://root@m1" in report
    assert sorted(lab.take_starts()) == list(MANAGERS), (
        "each installer finished once, without swarmctl"
    )
    nodes = output(
        lab.swarmctl(
            "-H", "ssh://root@m1", "node", "ls", "--format", "{{.Status}} {{.ManagerStatus}}"
        )
    )
    assert sorted(nodes.splitlines()) == ["Ready Leader", "Ready Reachable", "Ready Reachable"]


def add_reports_a_path_that_drops_full_size_packets(lab: SshHosts) -> None:
    lab["w1"].run(
        "nft", f"{INPUT} ip saddr {lab.addresses['m2']} udp dport 4789 meta length gt 1499 drop"
    )
    report = output(lab.python("-c", WITHOUT_WAITING, "cluster", "add", "--worker=root@w1"), 1)
    lab["w1"].run("nft", "delete table inet test")

    assert "small overlay packets from root@m2 arrive, but those of 1450 bytes do not" in report
    assert lab.take_starts() == ["w1"]
    assert (
        on(lab, "m1", "node", "inspect", "-f", "{{.Spec.Role}} {{.Status.State}}", "w1")
        == "worker ready"
    )
    assert "overlay-test" not in on(lab, "m1", "network", "ls")
    assert not on(lab, "w1", "ps", "-aq") + on(lab, "w1", "images", "-q")


def a_second_create_changes_nothing(lab: SshHosts) -> None:
    saved = lab.workstation.path(f"{CLUSTERS}/default.json")
    before = json.loads(saved.read_text())
    assert before["Managers"] == [f"root@{name}" for name in MANAGERS]
    assert "managers: 3, workers: 1" in output(lab.swarmctl(*CREATE))
    assert lab.take_starts() == []
    assert json.loads(saved.read_text()) == before


def create_encrypts_the_existing_swarm(lab: SshHosts) -> None:
    report = output(lab.swarmctl(*CREATE, "--encrypt-traffic"))
    assert "The encrypted overlay network carries TCP and 1370-byte packets" in report


def another_swarm_is_left_alone(lab: SshHosts) -> None:
    report = output(
        lab.swarmctl("cluster", "create", "--name=other", "--manager=root@m1", "--worker=root@w1"),
        1,
    )
    assert report.count("is a member of another swarm") == 2


def upgrade_stops_at_the_first_failure_and_resumes(lab: SshHosts) -> None:
    on(lab, "m1", "swarm", "update", "--autolock")
    listed = on(lab, "m1", "node", "ls", "--format", "{{.ManagerStatus}} {{.Hostname}}")
    leader = next(line.split()[1] for line in listed.splitlines() if line.startswith("Leader"))
    first = next(name for name in MANAGERS if name != leader)
    for name in (first, "w1", leader):
        lab[name].run("rm", "/opt/swarmd/current/share/digest")  # as after install.sh by hand

    lab[first].path(FAIL_START).touch()
    assert "is running again" in output(lab.swarmctl("cluster", "upgrade"), 1)
    assert lab.take_starts() == [first]

    report = output(lab.swarmctl("cluster", "upgrade"))
    assert "upgraded nodes: 3 of 4" in report
    assert lab.take_starts() == [first, "w1", leader]
    snapshots = sorted(lab.workstation.path(CLUSTERS).glob("default-*.snapshot"))
    assert [stat.S_IMODE(path.stat().st_mode) for path in snapshots] == [0o600, 0o600]
    saved = output(
        lab.swarmctl(
            "swarm", "snapshot", "inspect", "--format=json", f"{CLUSTERS}/{snapshots[0].name}"
        )
    )
    assert json.loads(saved)["Objects"]["node"] == 4


def protected_ledger(lab: SshHosts) -> ledger.Ledger:
    for name in lab.hosts:
        script = lab.workstation.run("ssh", name, 'head -c 200 "$(command -v systemctl)"').stdout
        assert "reboot) setsid" in script, "only the stand-in for systemctl may be asked to reboot"
    image = f"{REPOSITORY}/examples/hello/build.sh | swarmctl image import - hello:1"
    lab["m1"].run("sh", "-ec", f"PATH=/usr/local/bin:$PATH; {image}; {ledger.CREATE}")
    on(lab, "m1", "exec", "shop_ledger.1", "sh", "-c", f"echo {FIRST_ROW} >/data/rows")
    on(lab, "m1", "stack", "protect", "shop")
    url = f"http://{lab.addresses['m1']}:{ledger.PORT}"
    curl = ("curl", "-fs", "--noproxy", "*", "-m", "3")
    return ledger.Ledger(lambda path: lab.workstation.run(*curl, url + path, check=False).stdout)


def first_restore_point(lab: SshHosts) -> str:
    return wait_for("a point", lambda: on(lab, "m1", "stack", "rewind", "-q", "shop")).split()[0]


def a_rewind_leaves_only_the_first_row(lab: SshHosts, point: str) -> None:
    on(lab, "m1", "stack", "rewind", "--yes", "--at", point, "shop")
    assert on(lab, "m1", "exec", "shop_ledger.1", "cat", "/data/rows") == FIRST_ROW


def reboot_hands_over_a_protected_stack(lab: SshHosts) -> None:
    client, point = protected_ledger(lab), first_restore_point(lab)
    where = ("service", "ps", "-f", "desired-state=running", "--format={{.Node}}", "shop_ledger")
    source = on(lab, "m1", *where)
    lab[source].path("/run/reboot-required").touch()
    with client.writing():
        assert "Rebooted 1 of 4 hosts" in output(lab.swarmctl("cluster", "reboot", "--if-required"))
    client.check()
    assert lab.take_starts() == [source]
    assert on(lab, "m1", *where) != source
    assert set(on(lab, "m1", "node", "ls", "--format={{.Availability}}").split()) == {"Active"}
    a_rewind_leaves_only_the_first_row(lab, point)


def no_token_or_key_is_in_a_command_line_or_a_log(lab: SshHosts) -> None:
    commands = (lab.shared / "commands").read_text()
    assert "dial-stdio" in commands
    logs = [
        path.read_text()
        for host in lab.hosts.values()
        for path in host.path("/var/log").glob("*.log")
    ]
    saved = lab.workstation.path(f"{CLUSTERS}/default.json").read_text()
    for text in (commands, saved, *logs):
        assert "SWMTKN" not in text
        assert "SWMKEY" not in text


def test_a_cluster_is_checked_created_extended_and_upgraded(lab: SshHosts) -> None:
    all_problems_are_reported_together_and_nothing_changes(lab)
    a_dry_run_prints_the_plan(lab)
    create_resumes_after_an_interrupt(lab)
    add_reports_a_path_that_drops_full_size_packets(lab)
    a_second_create_changes_nothing(lab)
    create_encrypts_the_existing_swarm(lab)
    another_swarm_is_left_alone(lab)
    upgrade_stops_at_the_first_failure_and_resumes(lab)
    reboot_hands_over_a_protected_stack(lab)
    no_token_or_key_is_in_a_command_line_or_a_log(lab)


@pytest.mark.exhaustive
def test_a_reboot_of_autolocked_managers_resumes_after_an_interrupt() -> None:
    with ssh_hosts(MANAGERS) as lab, ThreadPoolExecutor() as pool:
        output(lab.swarmctl(*CREATE, "--encrypt-traffic"))
        on(lab, "m1", "swarm", "update", "--autolock")
        client, point = protected_ledger(lab), first_restore_point(lab)
        lab.take_starts()
        availabilities = partial(on, lab, "m1", "node", "ls", "--format={{.Availability}}")
        with client.writing():
            running = pool.submit(lab.swarmctl, "cluster", "reboot")
            wait_for(
                "the first node",
                lambda: running.done() or set(availabilities().split()) != {"Active"},
                seconds=COMMAND_SECONDS_MAX,
            )
            pid = lab.workstation.run("pgrep", "-f", "cluster reboot", check=False).stdout.strip()
            lab.workstation.run("kill", "-INT", pid, check=False)
            assert "may take no tasks until you resume" in output(running.result(), 130)
            print(output(lab.swarmctl("cluster", "reboot")))
        print(client.check())
        assert sorted(lab.take_starts()) == list(MANAGERS)
        assert set(availabilities().split()) == {"Active"}
        on(lab, "m1", "status")
        a_rewind_leaves_only_the_first_row(lab, point)


@pytest.mark.exhaustive
def test_workers_behind_home_routers_are_added_to_an_encrypted_swarm() -> None:
    with ssh_hosts(("m1",), homes=("w1", "w2")) as lab:
        create = ("cluster", "create", "--manager=root@m1", "--worker=root@w1")
        assert "--encrypt-traffic" in output(lab.swarmctl(*create), 1)
        output(lab.swarmctl(*create, "--encrypt-traffic"))
        report = output(lab.swarmctl("cluster", "add", "--worker=root@w2"))
        assert "The encrypted overlay network carries TCP" in report
        assert "relayed through m1" in on(lab, "m1", "network", "verify", "--paths")
        on(lab, "m1", "status")
