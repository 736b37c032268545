"""A manager's local snapshots: taken unasked, protected like the Raft log, and enough to recover from its loss."""

import contextlib
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from integration.support.cluster import Cluster, lab
from integration.support.host import NOT_PULLED, Host, wait_for


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with lab(f"swarmd-ls{os.getpid()}", ("m1", "w1")) as made:
        for host in made.hosts.values():
            host.options = ["--snapshot-interval", "1s", "--snapshot-retention", "100"]
        made.start()
        made.form(managers=("m1",), workers=("w1",))
        yield made


def snapshots(host: Host) -> list[str]:
    return [one["ID"] for one in host.engine.get("/swarmd/snapshots")]


def next_snapshot(host: Host) -> str:
    """One that was started after this call: the first new one may already be under way."""
    known = len(snapshots(host))
    return wait_for("a snapshot", lambda: snapshots(host)[: -known - 1])[0]


def directory(host: Host) -> Path:
    return host.data_root / "swarm" / "snapshots"


def secrets(host: Host) -> list[str]:
    return [one["Spec"]["Name"] for one in host.engine.get("/secrets")]


def only_managers_have_snapshots_and_a_failure_is_a_problem(cluster: Cluster) -> None:
    m1, w1 = cluster["m1"], cluster["w1"]
    assert "not a swarm manager" in w1.ctl("swarm", "snapshot", "ls", check=False).stderr
    m1.ctl("node", "promote", "w1")
    stray_file = directory(w1) / ".new"  # a file in the place of the staging directory

    def obstruct() -> bool:
        with contextlib.suppress(OSError):
            stray_file.touch(exist_ok=False)
        return stray_file.is_file()

    wait_for("a snapshot", lambda: [*directory(w1).glob("2*")])
    wait_for("the stray file", obstruct)

    def problems() -> list[str]:
        return [one["Kind"] for one in m1.engine.get("/swarmd/problems")["Problems"]]

    wait_for("the problem", lambda: "snapshot-failed" in problems())
    status = m1.ctl("status", check=False)
    assert status.returncode == 1
    assert "snapshot failed" in status.stdout
    stray_file.unlink()
    wait_for("its end", lambda: "snapshot-failed" not in problems())
    newest = m1.ctl("swarm", "snapshot", "ls", "-q", "--node", "w1").stdout.split()[0]
    refused = w1.ctl("swarm", "snapshot", "rollback", "--force", newest, check=False)
    assert "other managers are running" in refused.stderr

    m1.ctl("node", "demote", "w1")
    wait_for("the snapshots to be removed", lambda: not directory(w1).exists())


def a_rollback_brings_back_a_removed_service(cluster: Cluster) -> None:
    m1, w1 = cluster["m1"], cluster["w1"]
    w1.import_hello("1")
    m1.create_hello(*NOT_PULLED, "--constraint", "node.hostname==w1")
    before = next_snapshot(m1)
    m1.ctl("service", "rm", "hello")
    wait_for("its container to be removed", lambda: not w1.engine.get("/containers/json", all="1"))

    assert "--force" in m1.ctl("swarm", "snapshot", "rollback", before, check=False).stderr
    assert (
        "no such snapshot" in m1.ctl("swarm", "snapshot", "rollback", "-f", "x", check=False).stderr
    )
    m1.ctl("swarm", "snapshot", "rollback", "--force", before)

    wait_for("the service to answer", lambda: m1.page(check=False))


def a_lost_log_does_not_send_a_service_back_to_an_old_copy(cluster: Cluster) -> None:
    m1, w1 = cluster["m1"], cluster["w1"]
    m1.import_hello("1")
    script = "echo $NODE >>/data/log; exec sleep 1000"
    m1.ctl(
        "service", "create", "--name", "db", *NOT_PULLED, "--no-healthcheck", "--stop-grace-period", "0s",
        "--env", "NODE={{.Node.Hostname}}", "--mount", "source=db,target=/data", "hello:1", "sh", "-c", script,
    )  # fmt: skip
    logs = {name: host.data_root / "volumes/db/_data/log" for name, host in cluster.hosts.items()}
    old, new = sorted(logs, key=lambda name: not logs[name].parent.exists())
    wait_for("the first row", lambda: logs[old].exists() and logs[old].read_text())
    before = next_snapshot(m1)
    m1.ctl("volume", "move", "db", new)
    wait_for("the second row", lambda: logs[new].read_text().split() == [old, new])
    m1.stop()
    shutil.rmtree(m1.data_root / "swarm" / "raft")
    m1.start()
    m1.ctl("swarm", "snapshot", "rollback", before)

    wait_for("the problem", lambda: f"outdated on {old}" in m1.ctl("status", check=False).stdout)
    wait_for("the new copy", lambda: not m1.ctl("volume", "use", "db", new, check=False).returncode)
    wait_for("the third row", lambda: logs[new].read_text().split() == [old, new, new])
    assert logs[old].read_text().split() == [old]
    m1.ctl("service", "rm", "db")
    wait_for("its container to be removed", lambda: "db." not in w1.ctl("ps").stdout)


def a_locked_manager_recovers_from_a_damaged_log(cluster: Cluster, tmp_path: Path) -> None:
    m1, w1 = cluster["m1"], cluster["w1"]
    m1.ctl("secret", "create", "kept", "-", text="value")
    before_autolock = next_snapshot(m1)
    m1.ctl("secret", "create", "lost", "-", text="value")
    m1.ctl("swarm", "update", "--autolock")
    first_key = m1.ctl("swarm", "unlock-key", "-q").stdout
    key_file = directory(m1) / before_autolock / "key"
    first_lock = wait_for("the lock", lambda: len(found := key_file.read_bytes()) > 32 and found)
    key = m1.ctl("swarm", "unlock-key", "--rotate", "-q").stdout
    wait_for("the rotation", lambda: key_file.read_bytes() != first_lock)
    containers = [one["Id"] for one in w1.engine.get("/containers/json")]
    assert containers
    m1.stop()
    shutil.rmtree(m1.data_root / "swarm" / "raft")  # with the key of the node's certificate
    m1.start()

    assert "swarm snapshot ls" in m1.engine.get("/info")["Swarm"]["Error"]
    assert set(m1.ctl("swarm", "snapshot", "ls", "--format", "{{.Locked}}").stdout.split()) == {
        "yes"
    }
    rollback = ("swarm", "snapshot", "rollback", before_autolock)
    export = ("swarm", "snapshot", "export", str(key_file.parent), str(tmp_path / "file"))
    for command in (export, rollback):
        assert "invalid key" in m1.ctl(*command, text=first_key, check=False).stderr
        m1.ctl(*command, text=key)

    assert " secret:\t1" in m1.ctl("swarm", "snapshot", "inspect", str(tmp_path / "file")).stdout
    assert secrets(m1) == ["kept"]
    m1.stop()
    m1.start()
    m1.ctl("swarm", "unlock", text=key)  # not the snapshot's own setting, which had no autolock
    m1.ctl("service", "scale", "hello=2")
    assert set(containers) < {one["Id"] for one in w1.engine.get("/containers/json")}

    m1.ctl("swarm", "leave", "--force")
    assert not directory(m1).exists()


def test_snapshots_are_taken_and_bring_back_what_was_lost(cluster: Cluster, tmp_path: Path) -> None:
    only_managers_have_snapshots_and_a_failure_is_a_problem(cluster)
    a_rollback_brings_back_a_removed_service(cluster)
    a_lost_log_does_not_send_a_service_back_to_an_old_copy(cluster)
    a_locked_manager_recovers_from_a_damaged_log(cluster, tmp_path)
