"""``swarmctl volume move`` between two lab hosts, beside rsync over ssh between the same hosts.

Each sample fills a new volume of a running service, copies it with rsync, moves it, and moves it back. On the way back
1 % of the data changes while the service stops, which is the worst case: all of it is left for the final pass. The
service itself records when it stopped and when it started again.
"""

import contextlib
import os
import random
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass
from pathlib import Path

from cli.lab.programs import inside
from integration.bench import processes
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.bench.service import archive_of_busybox
from integration.support.cluster import Cluster, lab
from integration.support.host import Host, run, wait_for

MIB = 1 << 20
PAGE = 4096
LARGE_FILES = 8
FILES_PER_DIRECTORY = 1000
SAMPLES = 3
MEMORY_POLL_SECONDS = 0.2
MOVE_SECONDS_MAX = 900
IMAGE = "swarmd-bench:1"
SERVICE = """
note() { read -r now _ </proc/uptime; echo "$now" >"/data/$1"; }
stop() {
    if [ -e /data/hold ]; then note stopping; while [ -e /data/hold ]; do busybox usleep 10000; done; fi
    note stopped; exit 0
}
trap stop TERM; note started; mkfifo /tmp/wait; read -r line <>/tmp/wait
"""
SSHD = """
mount --bind passwd /etc/passwd && mount -t tmpfs tmpfs /run && mkdir /run/sshd &&
exec "$0" -D -f /dev/null -E "$PWD/log" -h "$PWD/host_key" -o "ListenAddress $1:2222" -o PidFile=none \
    -o "AuthorizedKeysFile $PWD/key.pub" -o PermitRootLogin=yes -o PasswordAuthentication=no -o StrictModes=no
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Workload:
    """A kind of volume content."""

    name: str
    fill: Callable[[Path], None]
    change: Callable[[Path], None]
    """Changes 1 % of it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Cost:
    """What one copy took."""

    seconds: float
    cpu_seconds: float
    """Of the whole machine."""
    memory_mib: float = 0.0
    """The peak above the level before, on the host where it is higher."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sample:
    """One volume."""

    rsync: Cost
    move: Cost
    move_back: Cost
    downtime_seconds: float


def measure() -> Iterator[Row]:
    """Every row of the benchmark."""
    quick = bool(os.environ.get(QUICK_VARIABLE))
    workloads = (_large(16 if quick else 2048), _small(1000 if quick else 100_000))
    with lab(f"swarmd-bv{os.getpid()}", ("m1", "w1")) as cluster:
        for host in cluster.hosts.values():
            host.options = ["--log-level", "info"]
        cluster.start()
        cluster.form(managers=("m1",), workers=("w1",))
        archive = cluster.directory / "image.tar"
        archive.write_bytes(archive_of_busybox())
        for host in cluster.hosts.values():
            host.ctl("image", "import", str(archive), IMAGE)
        with _sshd(cluster["w1"], cluster.directory / "ssh") as ssh:
            for kind, workload in enumerate(workloads):
                names = [f"bench-{kind}-{number}" for number in range(1 if quick else SAMPLES)]
                yield from _rows(
                    workload.name, [_sample(cluster, ssh, workload, name) for name in names]
                )


def _rows(name: str, samples: list[Sample]) -> Iterator[Row]:
    for title, field in (("move", "seconds"), ("move cpu", "cpu_seconds")):
        peer = Peer(name="rsync", samples=[getattr(one.rsync, field) for one in samples])
        ours = [getattr(one.move, field) for one in samples]
        yield row("volumes", f"{name}: {title}", "s", ours, peer)
    memory = [max(one.move.memory_mib, one.move_back.memory_mib) for one in samples]
    yield row("volumes", f"{name}: extra memory", "MiB", memory)
    downtimes = [one.downtime_seconds for one in samples]
    yield row("volumes", f"{name}: downtime, 1 % changed", "s", downtimes)


def _large(mib: int) -> Workload:
    file_mib = mib // LARGE_FILES

    def fill(data: Path) -> None:
        for number in range(LARGE_FILES):
            with (data / f"file-{number}").open("wb") as file:
                file.writelines(os.urandom(MIB) for _ in range(file_mib))

    def change(data: Path) -> None:
        rng, pages = random.Random(1), file_mib * MIB // PAGE
        for number in range(LARGE_FILES):
            with (data / f"file-{number}").open("r+b") as file:
                for page in rng.sample(range(pages), pages // 100):
                    os.pwrite(file.fileno(), os.urandom(PAGE), page * PAGE)

    return Workload(name=f"{mib} MiB in {LARGE_FILES} files", fill=fill, change=change)


def _small(files: int) -> Workload:
    rng = random.Random(1)

    def write(data: Path, number: int) -> None:
        path = data / f"dir-{number // FILES_PER_DIRECTORY}" / f"file-{number}"
        path.write_bytes(os.urandom(rng.randint(1, 2 * PAGE)))

    def fill(data: Path) -> None:
        for number in range(files):
            if number % FILES_PER_DIRECTORY == 0:
                (data / f"dir-{number // FILES_PER_DIRECTORY}").mkdir()
            write(data, number)

    def change(data: Path) -> None:
        for number in rng.sample(range(files), files // 100):
            write(data, number)

    return Workload(name=f"{files} small files", fill=fill, change=change)


def _sample(cluster: Cluster, ssh: str, workload: Workload, name: str) -> Sample:
    manager, worker = cluster["m1"], cluster["w1"]
    manager.ctl("volume", "create", name)
    here = _mountpoint(manager, name)
    workload.fill(here)
    wait_for(
        "the volume to be reported",
        lambda: manager.engine.get("/swarmd/volumes", name=name)["Volumes"],
    )
    manager.ctl(
        "service", "create", "--name", name, "--mount", f"type=volume,source={name},target=/data",
        "--stop-grace-period", "60s", IMAGE, "sh", "-c", SERVICE,
    )  # fmt: skip
    wait_for("the service to start on m1", (here / "started").exists)
    rsync = _rsync(cluster, ssh, here)
    move = _move(cluster, name, "w1")
    shutil.rmtree(
        cluster.directory / "rsync"
    )  # only now: ext4 is slow to reuse inodes that were just freed
    there = _mountpoint(worker, name)
    _downtime(there)
    (there / "hold").touch()
    with ThreadPoolExecutor(1) as pool:
        moving = pool.submit(_move, cluster, name, "m1")
        wait_for(
            "the service to stop",
            lambda: (there / "stopping").exists() or moving.done(),
            seconds=MOVE_SECONDS_MAX,
        )
        workload.change(there)
        (there / "hold").unlink()
        move_back = moving.result()
    downtime = _downtime(here)
    run("diff", "--recursive", "--brief", "--exclude", "started", str(here), str(there))
    manager.ctl("service", "rm", name)
    for host in (manager, worker):
        wait_for(
            "the volume to be removed",
            lambda host=host: host.ctl("volume", "rm", name, check=False).returncode == 0,
        )
    return Sample(rsync=rsync, move=move, move_back=move_back, downtime_seconds=downtime)


def _mountpoint(host: Host, name: str) -> Path:
    return Path(host.engine.get(f"/volumes/{name}")["Mountpoint"])


def _downtime(data: Path) -> float:
    def seconds() -> float:
        started, stopped = (
            float((data / name).read_text() or 0) for name in ("started", "stopped")
        )
        return started - stopped

    wait_for("the service to start again", lambda: seconds() > 0)
    return seconds()


def _rsync(cluster: Cluster, ssh: str, data: Path) -> Cost:
    copy, target = cluster.directory / "rsync", f"root@{cluster['w1'].address}"
    remote = f'synced() {{ rsync "$@" && sync -f {copy}; }}; synced'
    command = [
        "rsync",
        "-aHAXS",
        "-e",
        ssh,
        "--rsync-path",
        remote,
        f"{data}/",
        f"{target}:{copy}/",
    ]
    os.sync()
    busy, begun = processes.busy_seconds(), time.perf_counter()
    subprocess.run([*inside(cluster["m1"].name), *command], check=True, timeout=MOVE_SECONDS_MAX)
    return Cost(seconds=time.perf_counter() - begun, cpu_seconds=processes.busy_seconds() - busy)


def _move(cluster: Cluster, name: str, node: str) -> Cost:
    daemons = [host.daemon_pid() for host in cluster.hosts.values()]

    def memory() -> list[int]:
        return [processes.memory_bytes(processes.with_descendants([pid])) for pid in daemons]

    command = [sys.executable, "-m", "cli.swarmctl.main", "-H", cluster["m1"].socket]
    os.sync()
    before, extra = memory(), 0
    busy, begun = processes.busy_seconds(), time.perf_counter()
    with ThreadPoolExecutor(1) as pool:
        moving = pool.submit(
            subprocess.run, [*command, "volume", "move", name, node],
            stdout=subprocess.DEVNULL, check=True, timeout=MOVE_SECONDS_MAX,
        )  # fmt: skip
        while not wait([moving], MEMORY_POLL_SECONDS).done:
            extra = max(extra, *(now - then for now, then in zip(memory(), before, strict=True)))
        moving.result()
    return Cost(
        seconds=time.perf_counter() - begun,
        cpu_seconds=processes.busy_seconds() - busy,
        memory_mib=extra / MIB,
    )


@contextlib.contextmanager
def _sshd(host: Host, directory: Path) -> Iterator[str]:
    """Runs an sshd on a lab host, with keys and users of its own; yields the ssh command that logs in to it."""
    program = shutil.which(
        "sshd", path=f"{Path(sys.executable).parent}:{os.environ['PATH']}:/usr/sbin"
    )
    assert program, "there is no sshd: ./test.sh bench fetches it"
    directory.mkdir()
    for key in ("key", "host_key"):
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(directory / key))
    public = (directory / "host_key.pub").read_text()
    (directory / "known_hosts").write_text(f"[{host.address}]:2222 {public}")
    (directory / "passwd").write_text(
        f"root:x:0:0:root:{directory}:/bin/sh\nsshd:x:65533:65534::/run/sshd:/usr/sbin/nologin\n"
    )
    command = [*inside(host.name), "unshare", "--mount", "sh", "-c", SSHD, program, host.address]
    with subprocess.Popen(command, cwd=directory) as server:
        try:
            wait_for("sshd to listen", lambda: ":2222" in host.inside("ss", "-ltn").stdout)
            yield (
                f"ssh -F /dev/null -p 2222 -i {directory}/key -o BatchMode=yes"
                f" -o UserKnownHostsFile={directory}/known_hosts"
            )
        finally:
            server.terminate()
