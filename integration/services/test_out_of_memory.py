"""The kernel's choice when the containers of a host run out of memory."""

from collections.abc import Iterator

import pytest

from integration.support.host import Host, wait_for

FIXED = ("--detach", "--no-resolve-image", "--entrypoint", "sh", "--stop-signal", "KILL")
ONCE = ("--restart-condition", "none", "--no-healthcheck")
HOLD = "busybox dd if=/dev/zero bs={}M count=1 | (busybox head -c1 >/full; sleep 600)"
"""dd keeps its buffer while the pipe is full."""


def create(host: Host, name: str, script: str, *options: str) -> None:
    host.ctl("service", "create", "--name", name, *FIXED, *ONCE, *options, "hello:1", "-c", script)


def error_of(host: Host, name: str) -> str:
    return wait_for(
        f"the end of {name}",
        lambda: "".join(task["Status"].get("Err", "") for task in host.tasks(name)),
    )


@pytest.fixture
def small_host(shared_host: Host) -> Iterator[Host]:
    """Its containers share 200 MiB, of which a database uses 80."""
    create(shared_host, "db", HOLD.format(80), "--reserve-memory", "100M", "--mount", "dst=/data")
    wait_for(
        "the database",
        lambda: (
            not shared_host.ctl("exec", "db.1", "sh", "-c", "test -s /full", check=False).returncode
        ),
    )
    limits = {
        "limit_in_bytes": "200M",
        "memsw.limit_in_bytes": "200M",
        "max": "200M",
        "swap.max": "0",
    }
    files = {
        group / f"memory.{name}": limit
        for group in shared_host.cgroups()
        for name, limit in limits.items()
    }
    before = {path: path.read_text() for path in files if path.exists()}
    assert before, "no memory controller"
    for path in before:
        path.write_text(files[path])
    yield shared_host
    for path in reversed(before):
        path.write_text(before[path])


def test_many_small_processes_are_killed_before_a_database(small_host: Host) -> None:
    host = small_host
    grow = f"for n in $(busybox seq 12); do {HOLD.format(15)} & sleep 0.1; done"
    lost_one = (
        "while [ $(busybox ps | busybox grep -c '[0-9] busybox dd') = 12 ]; do sleep 0.1; done"
    )
    create(host, "web", f"{grow}; {lost_one}; exit 137")
    killed = "task: non-zero exit (137): out of memory"
    error = error_of(host, "web")
    assert "busybox dd" in host.ctl("exec", "db.1", "busybox", "ps").stdout.replace(
        HOLD.format(80), ""
    )
    assert error == f"{killed}: the host ran out; largest user: service web"
    assert error in host.ctl("status", "--format", "json", check=False).stdout
    assert int(host.ctl("exec", "db.1", "cat", "/proc/self/oom_score_adj").stdout) > 0
    container = host.running("db")[0]["Status"]["ContainerStatus"]["ContainerID"]
    assert host.engine.get(f"/containers/{container}/json")["HostConfig"]["OomScoreAdj"] == 0

    create(
        host,
        "capped",
        "busybox dd if=/dev/zero of=/dev/null bs=60M count=1",
        "--limit-memory",
        "16M",
    )
    assert error_of(host, "capped") == f"{killed}: the task reached its limit of 16 MiB"
