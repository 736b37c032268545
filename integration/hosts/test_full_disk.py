"""A swarm on disks without a free block or inode: a manager on XFS and a worker on ext4."""

import contextlib
import itertools
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from integration.support.cluster import Cluster, lab
from integration.support.host import Host, wait_for
from integration.support.links import run
from tests.support.restic_programs import serve_s3

FILE_SYSTEMS = ("xfs", "ext4")
DISK_BYTES = 400 * 1024**2
FILLER = "filler/files"
"""Below the two levels in which a power cut of the lab examines every file."""
DATABASE = (
    "echo started; until [ -e /stop/now ]; do sleep 0.1; done; "
    "for line in $(/bin/busybox seq 2000); do echo giving up; done; exit 1"
)


@pytest.fixture(scope="module")
def swarm() -> Iterator[Cluster]:
    with lab(
        f"swarmd-fd{os.getpid()}", ("m1", "w1"), disk_bytes=DISK_BYTES, file_systems=FILE_SYSTEMS
    ) as cluster:
        cluster.start()
        cluster.form(("m1",), ("w1",))
        for host in cluster.hosts.values():
            host.import_hello("1")
        yield cluster


def fill(host: Host) -> None:
    """Takes every free inode, then every free block; also what was freed since the last call."""
    assert os.path.ismount(host.data_root)
    directory = host.data_root / FILLER
    directory.mkdir(parents=True, exist_ok=True)
    with (directory / "blocks").open("ab", buffering=0) as file:
        # On XFS inodes are made of blocks, so most blocks go first.
        allocate(file.fileno(), 1024**2, spared_bytes=2 * 1024**2)
        with contextlib.suppress(OSError):
            for number in itertools.count(len(os.listdir(directory)) - 1):  # noqa: PTH208 - names only
                os.mknod(f"{directory}/{number}")
        for size in (64 * 1024, 1024):
            allocate(file.fileno(), size)
        with contextlib.suppress(OSError):
            while file.write(bytes(512)):
                pass


def allocate(descriptor: int, step_bytes: int, spared_bytes: int = 0) -> None:
    with contextlib.suppress(OSError):
        while (space := os.fstatvfs(descriptor)).f_bavail * space.f_frsize >= spared_bytes:
            os.posix_fallocate(descriptor, os.fstat(descriptor).st_size, step_bytes)


def free(host: Host) -> None:
    """Gives back the blocks, and enough inodes: taking all of them again is slow."""
    directory = host.data_root / FILLER
    (directory / "blocks").unlink()
    count = len(os.listdir(directory))  # noqa: PTH208 - names only
    for number in range(max(0, count - 3000), count):
        (directory / str(number)).unlink()


def test_a_full_worker_reports_exits_is_backed_up_and_recovers(
    swarm: Cluster, tmp_path: Path
) -> None:
    manager, worker = swarm["m1"], swarm["w1"]
    (stop := tmp_path / "stop").mkdir()
    manager.ctl(
        "service", "create", "-d", "--name", "db", "--no-healthcheck", "--constraint", "node.role==worker",
        "--env", f"SETTINGS={'x' * 5000}", "--restart-delay", "500ms",
        "--mount", "type=volume,source=data,target=/data",
        "--mount", f"type=bind,source={stop},target=/stop", "hello:1", "sh", "-c", DATABASE,
    )  # fmt: skip
    manager.wait_running("db")
    (task,) = manager.running("db")
    (worker.data_root / "volumes/data/_data/table").write_bytes(os.urandom(100_000))
    prefix = ("ip", "netns", "exec", swarm.name)
    with serve_s3(tmp_path / "s3", swarm.switch.address, prefix=prefix) as s3:
        manager.ctl("secret", "create", "key", "-", text="password")
        manager.ctl("secret", "create", "s3", "-", text=s3.env_file)
        manager.ctl(
            "backup", "configure", "--repository", s3.location, "--password-secret", "key", "--env-secret", "s3",
            "--schedule", "@yearly",
        )  # fmt: skip
        fill(worker)
        assert "and 1 volume" in manager.ctl("backup", "now").stdout

    (stop / "now").touch()
    wait_for(
        "the exit to be reported",
        lambda: manager.engine.get(f"/tasks/{task['ID']}")["Status"]["State"] == "failed",
    )
    assert "log lines were dropped here" in manager.ctl("service", "logs", task["ID"]).stderr

    fill(worker)
    run("sync", "-f", worker.data_root)
    swarm.power_cut("w1")
    swarm.start("w1")
    wait_for(
        "status to name the disk",
        lambda: f"{worker.data_root}: " in manager.ctl("status", check=False).stdout,
    )

    (stop / "now").unlink()
    free(worker)
    manager.wait_running("db")


def test_health_is_reported_and_a_restart_of_swarmd_forgets_no_exit(
    swarm: Cluster, tmp_path: Path
) -> None:
    manager, worker = swarm["m1"], swarm["w1"]
    large = f"SETTINGS={'x' * 5000}"  # so that no record fits into the last block of its file
    manager.ctl(
        "service", "create", "-d", "--name", "web", "--constraint", "node.role==worker", "--env", large,
        "--health-cmd", "[ ! -e /flags/sick ]", "--health-interval", "200ms", "--health-retries", "1",
        "--restart-condition", "none", "--stop-grace-period", "0s",
        "--mount", f"type=bind,source={tmp_path},target=/flags", "hello:1", "sleep", "1000",
    )  # fmt: skip
    worker.ctl(
        "run", "-d", "--name", "kept", "--restart", "unless-stopped", "-e", large, "hello:1", "sleep", "1000"
    )  # fmt: skip
    manager.wait_running("web")
    (task,) = manager.running("web")
    fill(worker)

    (tmp_path / "sick").touch()
    wait_for(
        "the failed healthcheck to be reported",
        lambda: "unhealthy" in manager.engine.get(f"/tasks/{task['ID']}")["Status"].get("Err", ""),
    )

    fill(worker)
    worker.ctl("stop", "-t", "0", "kept")
    worker.stop()
    fill(worker)
    worker.start()
    state = worker.engine.get("/containers/kept/json")["State"]
    assert (state["Status"], state["ExitCode"]) == ("exited", 137)
    free(worker)


def test_a_task_whose_record_a_power_cut_has_lost_has_not_failed(swarm: Cluster) -> None:
    manager, worker = swarm["m1"], swarm["w1"]
    manager.ctl(
        "service", "create", "-d", "--name", "young", "--constraint", "node.role==worker", "--no-healthcheck",
        "hello:1", "sleep", "1000",
    )  # fmt: skip
    manager.wait_running("young")
    (task,) = manager.running("young")
    container = task["Status"]["ContainerStatus"]["ContainerID"]
    # The record is lost also if the kernel has written it back.
    (worker.data_root / "containers" / container / "record").unlink()
    run("sync", "-f", worker.data_root)

    swarm.power_cut("w1")
    swarm.start("w1")

    wait_for(
        "the report",
        lambda: manager.engine.get(f"/tasks/{task['ID']}")["Status"]["State"] != "running",
    )
    status = manager.engine.get(f"/tasks/{task['ID']}")["Status"]
    assert (status["State"], status["Err"]) == ("shutdown", "its node lost power or was restarted")
    manager.ctl("service", "rm", "young")


@pytest.mark.parametrize("name", ["m1", "w1"])
def test_every_removal_works(swarm: Cluster, tmp_path: Path, name: str) -> None:
    host = swarm[name]
    (tmp_path / "Dockerfile").write_text('FROM hello:1\nRUN ["/bin/busybox", "touch", "/built"]\n')
    host.ctl("build", "-q", "-t", "built:1", str(tmp_path))
    host.ctl("build", "-q", "--label", "a=b", "-t", "unused:1", str(tmp_path))
    for volume in ("one", "two"):
        host.ctl("volume", "create", volume)
    for container in ("stopped", "killed", "removed"):
        host.ctl(
            "run", "-d", "--name", container, "--restart", "always", "-e", f"SETTINGS={'x' * 5000}",
            "hello:1", "sleep", "1000",
        )  # fmt: skip

    for command in (
        "stop -t 0 stopped",
        "kill killed",
        "rm -f removed",
        "container prune -f",
        "volume rm one",
        "volume prune -af",
        "image rm built:1",
        "builder prune -af",
        "image prune -af",
    ):
        fill(host)
        host.ctl(*command.split())
    free(host)

    assert not {"stopped", "killed", "removed"} & {
        *host.ctl("ps", "-a", "--format", "{{.Names}}").stdout.split()
    }
    assert not {"one", "two"} & {one["Name"] for one in host.engine.get("/volumes")["Volumes"]}
    tags = {tag for one in host.engine.get("/images/json") for tag in one["RepoTags"]}
    assert not tags & {"built:1", "unused:1"}
    assert not host.engine.get("/system/df")["BuildCache"]
    if "hello:1" not in tags:  # the prune spares it only if a service uses it
        host.import_hello("1")


def test_the_only_manager_uses_its_reserve_then_waits_for_space(swarm: Cluster) -> None:
    manager = swarm["m1"]
    manager.ctl("service", "create", "-d", "--name", "idle", "--replicas", "0", "hello:1")
    manager.ctl("volume", "create", "large")
    (manager.data_root / "volumes/large/_data/file").write_bytes(bytes(16 * 1024**2))
    fill(manager)
    manager.ctl("service", "rm", "idle")

    acknowledged = set()
    for number in range(100):
        done = manager.ctl("config", "create", f"c{number}", "-", text="x" * 400_000, check=False)
        if done.returncode:
            break
        acknowledged.add(f"c{number}")
        fill(manager)
    assert 5 <= len(acknowledged) < 100
    assert "cannot write its Raft log: No space left" in done.stderr

    manager.stop()
    fill(manager)
    manager.start()
    fill(manager)
    for _ in range(100):  # the restart has freed what the log had preallocated
        manager.ctl("config", "create", "more", "-", text="x" * 400_000, check=False)
        if "cannot write its Raft log: No space left" in manager.ctl("status", check=False).stdout:
            break
    else:
        pytest.fail("status does not name the full disk")

    assert "Local Volumes" in manager.ctl("system", "df").stdout
    assert "Total reclaimed space" in manager.ctl("system", "prune", "-f").stdout
    manager.ctl("volume", "rm", "large")
    wait_for("the manager to resume", lambda: not manager.ctl("node", "ls", check=False).returncode)
    assert acknowledged <= {*manager.ctl("config", "ls", "--format", "{{.Name}}").stdout.split()}
    free(manager)
