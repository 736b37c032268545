"""Freeze, stop and dump with real containers: what the snapshots contain, and that every freeze or stop ends."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from integration.support import kinds_of_writes
from integration.support.cluster import lab
from integration.support.host import Host, wait_for

MANUAL = Path(__file__).parents[2] / "docs/guides/backup.md"
PASSWORD = "backup-password"
COUNT = """
trap "exit 7" TERM
while :; do n=$((n+1)); echo $n >>/a/n; echo $n >>/b/n; usleep 10000; done
"""
GRACEFUL = 'trap "echo stopped >>/a/log; exit" TERM; echo started >>/a/log; sleep 1000 & wait'
DUMP = """
if [ -e /a/broken ]; then echo partial; echo no database >&2; exit 3; fi
if [ -e /a/slow ]; then truncate -s 1000G /a/huge; fi
echo "rows of $SHOP"
"""
"""It runs between the passes, so ``/a/slow`` makes only the final pass endless."""


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    with lab(f"swarmd-c{os.getpid()}", ("m1",)) as cluster:
        cluster.start()
        cluster.form(("m1",), ())
        made = cluster["m1"]
        made.import_hello("1")
        made.ctl("secret", "create", "key", "-", text=PASSWORD)
        made.ctl(
            "service", "create", "--detach", "--name", "pair", "--env", "SHOP=north",
            "--mount", "source=pair-a,target=/a", "--mount", "source=pair-b,target=/b",
            "--mount", "source=cache,target=/c,volume-label=swarmd.backup=false",
            "--health-cmd", "true", "--health-interval", "100ms", "--health-retries", "1",
            "--health-timeout", "2s", "--backup-dump", DUMP, "hello:1", "sh", "-c", COUNT,
        )  # fmt: skip
        location = str(made.directory / "repository")
        made.ctl("backup", "configure", "--repository", location, "--password-secret", "key")
        made.wait_running("pair")
        yield made


@pytest.fixture(autouse=True)
def show_log(host: Host) -> Iterator[None]:
    yield
    print(host.tail())


@pytest.fixture
def slow(host: Host) -> Iterator[None]:
    (data(host) / "slow").touch()
    yield
    if host.process is None:
        host.start()
    (data(host) / "slow").unlink()
    host.ctl("backup", "cancel", check=False)
    (data(host) / "huge").unlink(missing_ok=True)
    wait_for("the backup to end", lambda: not host.engine.get("/swarmd/backups/status")["Running"])


def data(host: Host, volume: str = "pair-a") -> Path:
    return host.data_root / "volumes" / volume / "_data"


def container(host: Host) -> dict:
    [task] = host.running("pair")
    return host.engine.get(f"/containers/{task['Status']['ContainerStatus']['ContainerID']}/json")


def is_frozen(pid: int) -> bool:
    groups = dict(line.split(":")[1:] for line in Path(f"/proc/{pid}/cgroup").read_text().split())
    if "freezer" in groups:
        state = Path(f"/sys/fs/cgroup/freezer{groups['freezer']}/freezer.state")
        return state.read_text() == "FROZEN\n"
    return "frozen 1" in Path(f"/sys/fs/cgroup{groups['']}/cgroup.events").read_text()


def children(host: Host, word: str) -> list[int]:
    assert host.process is not None
    pids = Path(f"/proc/{host.process.pid}/task/{host.process.pid}/children").read_text().split()
    return [int(pid) for pid in pids if word in command_of(int(pid))]


def command_of(pid: int) -> str:
    try:
        return Path(f"/proc/{pid}/cmdline").read_text()
    except OSError:
        return ""


def restic_dump(location: Path, password: str, *arguments: str) -> str:
    return subprocess.run(
        ["restic", "--no-cache", "--no-lock", "-r", location, "dump", *arguments],
        env=os.environ | {"RESTIC_PASSWORD": password},
        capture_output=True, text=True, check=True,
    ).stdout  # fmt: skip


def begin_freeze(host: Host) -> int:
    """Starts a backup; returns the pid of the task once it is frozen."""
    pid: int = container(host)["State"]["Pid"]
    host.ctl("backup", "now", "--detach")
    wait_for("the freeze", lambda: is_frozen(pid), seconds=90)
    return pid


def assert_unharmed(host: Host, pid: int) -> None:
    """It writes again, it is the same process, and its health check runs and has never failed."""
    size = (data(host) / "n").stat().st_size
    wait_for("the task to write", lambda: (data(host) / "n").stat().st_size > size)
    log = container(host)["State"]["Health"]["Log"]
    wait_for("another probe", lambda: container(host)["State"]["Health"]["Log"] != log)
    state = container(host)["State"]
    assert (state["Pid"], state["Health"]["Status"]) == (pid, "healthy")


def test_each_mode_saves_what_it_promises(host: Host, tmp_path: Path) -> None:
    archive = str(host.directory / "hello.tar")
    host.ctl("image", "import", "--change", "VOLUME /rows", archive, "db:1")
    host.ctl(
        "service", "create", "--detach", "--name", "shop_db", "--backup-dump", "echo no volume",
        "--stop-signal", "KILL", "db:1", "sleep", "1000",
    )  # fmt: skip
    host.ctl(
        "service", "create", "--name", "graceful", "--no-healthcheck", "--backup-mode", "stop",
        "--mount", "source=graceful,target=/a", "hello:1", "sh", "-c", GRACEFUL,
    )  # fmt: skip
    pid, before = container(host)["State"]["Pid"], (data(host, "pair-b") / "n").read_text()
    host.wait_running("shop_db")
    printed = host.ctl("backup", "now")
    host.wait_running("graceful")
    host.ctl("service", "rm", "graceful", "shop_db")

    repository = host.directory / "repository"
    manifest = json.loads(
        restic_dump(repository / "state", PASSWORD, "--tag=manifest", "latest", "/backup.json")
    )
    volumes = {one["Name"]: one["Series"] for one in manifest["Volumes"]}

    def saved(volume: str, tag: str, path: str) -> str:
        series = volumes[volume]
        location, key = repository / f"volume-{series}", manifest["Keys"][series]
        return restic_dump(location, key, f"--tag={tag}", "latest", path)

    assert sorted(volumes) == ["graceful", "pair-a", "pair-b"]
    first, second = (saved(name, "files", "/_data/n") for name in ("pair-a", "pair-b"))
    assert second.startswith(before)
    assert int(first.split()[-1]) - int(second.split()[-1]) in (0, 1)
    assert saved("pair-a", "dump", "/dump") == "rows of north\n"
    assert saved("graceful", "files", "/_data/log") == "started\nstopped\n"
    assert_unharmed(host, pid)

    assert "Not included: /rows of service shop_db (VOLUME of the image)" in printed.stdout
    assert "service shop_db has an anonymous volume at /rows" in printed.stderr
    (tmp_path / "backup.json").write_text(json.dumps(manifest))
    section = MANUAL.read_text().partition("### Read a dump with restic")[2]
    script = section.partition("```sh\n")[2].partition("```")[0]
    variables = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "REPO": str(repository)}
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, env=variables, check=True)
    assert (tmp_path / "dump.sql").read_text() == "no volume\n"


@pytest.mark.exhaustive
def test_after_a_backup_of_a_mapped_file_the_next_reads_recent_files_again(host: Host) -> None:
    """The process stands for a container, which would need a program that maps a file."""
    (table := data(host) / "table").write_bytes(bytes(kinds_of_writes.SIZE))
    (source := data(host).with_name("source")).touch()
    os.utime(table, (time.time() - 60,) * 2)
    command = [
        sys.executable,
        kinds_of_writes.__file__,
        "read-into-mapping",
        data(host),
        "contained",
    ]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"ready\n"
        host.ctl("backup", "now")
    source.unlink()
    touched = []
    for _ in range(2):
        before = table.stat().st_ctime_ns
        host.ctl("backup", "now")
        touched.append(table.stat().st_ctime_ns != before)
    table.unlink()
    assert touched == [True, False]


def test_a_failing_dump_makes_the_backup_partial(host: Host) -> None:
    (data(host) / "broken").touch()
    result = host.ctl("backup", "now", check=False)
    (data(host) / "broken").unlink()
    assert result.returncode == 1
    assert "exited with status 3: no database" in result.stderr
    assert "is partial" in result.stderr
    assert "volume pair-a:" not in result.stderr


@pytest.mark.usefixtures("slow")
def test_nothing_writes_during_a_freeze_and_it_expires(host: Host) -> None:
    host.ctl("service", "update", "--backup-timeout", "4s", "pair")
    task = container(host)
    writes = (
        ("run", "--rm", "-v", "pair-a:/a", "hello:1", "touch", "/a/late-run"),
        ("exec", task["Id"], "touch", "/a/late-exec"),
        ("cp", __file__, f"{task['Id']}:/a/late-cp"),
    )
    with ThreadPoolExecutor(len(writes)) as pool:
        pid = begin_freeze(host)
        late = [pool.submit(host.ctl, *words) for words in writes]
        size = (data(host) / "n").stat().st_size

        def has_thawed() -> bool:
            seen = any(data(host).glob("late-*")), (data(host) / "n").stat().st_size
            assert not is_frozen(pid) or seen == (False, size)
            return not is_frozen(pid)

        wait_for("the freeze to expire", has_thawed)
        for write in late:
            write.result()
    assert len(list(data(host).glob("late-*"))) == len(writes)
    wait_for("the error", lambda: "the freeze expired after 4 s" in host.log.read_text())
    assert_unharmed(host, task["State"]["Pid"])
    host.ctl("service", "update", "--label-rm", "swarmd.backup.timeout", "pair")


@pytest.mark.usefixtures("slow")
@pytest.mark.parametrize("victims", ["swarmd", "both"])
def test_a_freeze_ends_when_swarmd_is_killed(host: Host, victims: str) -> None:
    pid = begin_freeze(host)
    restics, [holder] = children(host, "--json"), children(host, "freeze_main")
    if victims == "both":
        host.pause()
        os.kill(holder, signal.SIGKILL)
    host.stop(signal.SIGKILL)
    if victims == "swarmd":
        wait_for("the thaw without swarmd", lambda: not is_frozen(pid))
    wait_for("restic to end", lambda: restics and not any(map(command_of, restics)))
    host.start()
    assert not is_frozen(pid)
    wait_for("the task", lambda: host.running("pair"))
    assert_unharmed(host, pid)


@pytest.mark.usefixtures("slow")
def test_a_frozen_task_stops_gracefully(host: Host) -> None:
    frozen = container(host)["Id"]
    begin_freeze(host)
    host.ctl("service", "update", "--force", "pair")
    assert host.ctl("wait", frozen).stdout == "7\n"
    wait_for("the error", lambda: "was stopped, paused or unpaused" in host.log.read_text())
