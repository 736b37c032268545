"""``swarmctl backup now`` beside restic run by hand, on the same files and the same S3 server.

A sample is a first backup into an initialized repository, then a second one after 1 % of the data has changed. The
service appends to a log all the time; the longest gap in it is the freeze as the application sees it. swarmd's time
includes the state, the image and the manifest. Each first backup by hand includes ``restic init``, as swarmd's does for
a new volume.
"""

import itertools
import os
import random
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from cli.lab.programs import inside
from integration.bench import recovery
from integration.bench.rows import QUICK_VARIABLE, Peer, Row, row
from integration.bench.service import archive_of_busybox
from integration.support.cluster import lab
from integration.support.host import Host, wait_for
from tests.support.restic_programs import S3Server, serve_s3

MIB = 1 << 20
FILES = 128
SAMPLES = 3
BACKUP_SECONDS_MAX = 900
IMAGE = "swarmd-bench:1"
SERVICE = """
trap exit TERM
while :; do read -r now _ </proc/uptime; echo "$now" >>/data/ticks; busybox usleep 10000; done
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Cost:
    """What one backup took."""

    seconds: float
    cpu_seconds: float
    """Of swarmd, swarmctl and restic; without the S3 server."""
    gap_seconds: float


def measure() -> Iterator[Row]:
    """Every row of the benchmark."""
    quick = bool(os.environ.get(QUICK_VARIABLE))
    mib = 16 if quick else 2048
    with lab(f"swarmd-bb{os.getpid()}", ("m1",)) as cluster:
        host = cluster["m1"]
        host.options = ["--log-level", "info"]
        cluster.start()
        cluster.form(managers=("m1",), workers=())
        archive = cluster.directory / "image.tar"
        archive.write_bytes(archive_of_busybox())
        host.ctl("image", "import", str(archive), IMAGE)
        host.ctl(
            "service", "create", "--name", "bench", "--mount", "source=bench,target=/data",
            IMAGE, "sh", "-c", SERVICE,
        )  # fmt: skip
        data = host.data_root / "volumes/bench/_data"
        wait_for("the service to write", (data / "ticks").exists)
        for number in range(FILES):
            _fill(data / f"file-{number}", mib * MIB // FILES)
        with serve_s3(cluster.directory / "s3", prefix=inside(host.name)) as s3:
            host.ctl("secret", "create", "key", "-", text="bench")
            host.ctl("secret", "create", "s3", "-", text=s3.env_file)
            samples = [_sample(host, s3, data, one) for one in range(1 if quick else SAMPLES)]
    for index, title in enumerate(("first backup", "1 % changed")):
        by_hand, ours = zip(*(sample[index] for sample in samples), strict=True)
        for suffix, field in (("", "seconds"), (": cpu", "cpu_seconds")):
            peer = Peer(name="restic", samples=[getattr(one, field) for one in by_hand])
            values = [getattr(one, field) for one in ours]
            yield row("backup", f"{mib} MiB: {title}{suffix}", "s", values, peer)
        yield row("backup", f"{mib} MiB: {title}: freeze", "s", [one.gap_seconds for one in ours])
    yield from recovery.measure()


def _sample(host: Host, s3: S3Server, data: Path, number: int) -> list[tuple[Cost, Cost]]:
    """For both backups: the cost by hand, and that of swarmd."""
    host.ctl(
        "backup", "configure", "--repository", f"{s3.location}/swarmd-{number}",
        "--password-secret", "key", "--env-secret", "s3",
    )  # fmt: skip
    environment = {
        **os.environ,
        **s3.environment,
        "RESTIC_REPOSITORY": f"{s3.location}/hand-{number}",
        "RESTIC_PASSWORD": "bench",
        "RESTIC_CACHE_DIR": str(host.directory / "hand-cache"),
    }

    def by_hand(*commands: tuple[str, ...]) -> None:
        for command in commands:
            subprocess.run(
                [*inside(host.name), "restic", "--quiet", *command],
                env=environment, stdout=subprocess.DEVNULL, check=True,
            )  # fmt: skip

    def compare(*commands: tuple[str, ...]) -> tuple[Cost, Cost]:
        runs = {
            "hand": lambda: by_hand(*commands),
            "swarmd": lambda: subprocess.run(
                [
                    sys.executable,
                    "-m",
                    "cli.swarmctl.main",
                    "-H",
                    host.socket,
                    "backup",
                    "now",
                    "--quiet",
                ],
                stdout=subprocess.DEVNULL,
                timeout=BACKUP_SECONDS_MAX,
                check=True,
            ),
        }
        order = ("hand", "swarmd") if number % 2 else ("swarmd", "hand")
        timed = {name: _timed(runs[name], host, data / "ticks") for name in order}
        return timed["hand"], timed["swarmd"]

    first = compare(("init",), ("backup", str(data)))
    for path in random.Random(number).sample(sorted(data.glob("file-*")), max(1, FILES // 100)):
        _fill(path, path.stat().st_size)
    second = compare(("backup", str(data)))
    for name in (f"swarmd-{number}", f"hand-{number}"):
        shutil.rmtree(s3.directory / name)
    return [first, second]


def _timed(run: Callable[[], object], host: Host, ticks: Path) -> Cost:
    os.sync()
    seen, cpu, start = len(ticks.read_text().split()), _cpu_seconds(host), time.monotonic()
    run()
    seconds = time.monotonic() - start
    moments = [float(line) for line in ticks.read_text().split("\n")[seen:-1]]
    gap = max(later - earlier for earlier, later in itertools.pairwise(moments))
    return Cost(seconds=seconds, cpu_seconds=_cpu_seconds(host) - cpu, gap_seconds=gap)


def _cpu_seconds(host: Host) -> float:
    """Of swarmd, and of its and our children that have ended."""
    assert host.process is not None
    fields = Path(f"/proc/{host.process.pid}/stat").read_text().rpartition(")")[2].split()
    ours = os.times()
    return (
        sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
        + ours.children_user
        + ours.children_system
    )


def _fill(path: Path, size: int) -> None:
    path.write_bytes(os.urandom(size))
