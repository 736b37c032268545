"""A service's volume moves between real nodes; its copies are protected, and no other node can read it."""

import os
import stat
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from integration.support.cluster import Cluster, lab
from integration.support.host import wait_for
from worker.agent.disk import LOOK_SECONDS

DISK_BYTES = 300_000_000
SHARE_PORT = 7946
WRITE = 'trap "echo stopped >> /data/log; exit" TERM; echo started | tee -a /data/log; sleep 1000 & wait'
ASK = """
import asyncio, random, sys
from pathlib import Path
from cli.swarmd.node.manager_connection import ManagerDialer
from cli.swarmd.node.peer_links import SourceDialer
from common.errors import SwarmdError
from common.pki.files import NodeFiles, Tls
from common.system.clock import SystemClock
from worker.dataplane.tunnel_sockets import TunnelSockets
from worker.volumes.peers.messages import Request, SourceStatus, receive, send

async def ask(certificates, cluster_id, move_id, source_id, source, leader):
    tls = Tls(NodeFiles(Path(certificates)))
    dialer = SourceDialer(tls, cluster_id, None, TunnelSockets(None, str), SystemClock(), random)
    stream = await dialer.direct(source_id, source)
    await send(stream, Request(move_id=move_id, volume="db"))
    print((await receive(stream, SourceStatus)).error)
    try:
        await ManagerDialer(tls, cluster_id).volumes(move_id, leader, {})
    except SwarmdError as error:
        print(error)

asyncio.run(ask(*sys.argv[1:]))
"""
"""Asks for a volume with a node's certificate: at the source, and through the leader."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with lab(f"swarmd-v{os.getpid()}", ("m1", "w1", "w2"), disk_bytes=DISK_BYTES) as made:
        made.start()
        # One test pauses a node to keep its move open, and that node must not be marked down meanwhile.
        made.form(("m1",), ("w1", "w2"), {"Dispatcher": {"HeartbeatPeriod": 30 * 10**9}})
        made["w1"].import_hello("1")
        made["w1"].docker("volume", "create", "--label", "team=shop", "db")
        fill(data(made, "w1"))
        wait_for("the leader to know the volume", lambda: states(made))
        made["m1"].ctl(
            "service", "create", "--detach", "--name", "db", "--no-healthcheck",
            "--mount", "type=volume,source=db,target=/data", "hello:1", "sh", "-c", WRITE,
        )  # fmt: skip
        made["m1"].wait_running("db")
        yield made


@pytest.fixture(autouse=True)
def db_runs(cluster):
    """Restarts a stopped manager and the service before a test, so that the last test spends no time on it."""
    manager = cluster["m1"]
    if manager.process is None:
        manager.start()
        wait_for("all nodes to be ready", lambda: cluster.ready(manager) == {*cluster.hosts})
        wait_for("the stale copy to go", lambda: len(states(cluster)) == 1)
        manager.ctl("service", "update", "--detach", "--replicas", "1", "db")
        manager.wait_running("db")


def data(cluster, node):
    return cluster[node].data_root / "volumes/db/_data"


def fill(directory: Path):
    (directory / "base").mkdir(mode=0o700)
    table = directory / "base/table"
    table.write_bytes(os.urandom(3_000_000))
    os.chown(table, 70, 71)
    table.chmod(0o2640)
    os.utime(table, ns=(10**18, 10**18 + 1))
    os.link(table, directory / "base/hard")
    (directory / "base/soft").symlink_to("/etc/passwd")


def described(directory: Path):
    return {
        path.name: (
            found.st_mode, found.st_uid, found.st_gid, found.st_mtime_ns, found.st_nlink,
            path.read_bytes() if stat.S_ISREG(found.st_mode) else path.readlink(),
        )
        for path in (directory / "base").iterdir()
        if (found := path.lstat())
    }  # fmt: skip


def states(cluster):
    copies = cluster["m1"].engine.get("/swarmd/volumes", name="db")["Volumes"]
    return {copy["Node"]: copy["State"] for copy in copies}


def holder(cluster):
    """The node with the current copy, and the other worker."""
    return ("w1", "w2") if states(cluster).get("w1") == "current" else ("w2", "w1")


def begin_move(cluster, node):
    return cluster["m1"].engine.post("/swarmd/volumes/db/move", {"Node": node})["ID"]


def outcome(cluster, move_id):
    def ended():
        move = cluster["m1"].engine.get(f"/swarmd/volume-moves/{move_id}")
        return move["Phase"] in ("done", "failed") and (move["Phase"], move["Error"])

    return wait_for("the move to end", ended)


def move_and_compare(cluster):
    source, target = holder(cluster)
    before = described(data(cluster, source))

    assert outcome(cluster, begin_move(cluster, target)) == ("done", "")

    log = (data(cluster, source) / "log").read_text()
    assert log.endswith("stopped\n")
    wait_for("the task", lambda: (data(cluster, target) / "log").read_text() == f"{log}started\n")
    assert described(data(cluster, target)) == before
    assert cluster[target].engine.get("/volumes/db")["Labels"] == {"team": "shop"}
    assert states(cluster) == {source: "stale", target: "current"}


def test_a_volume_moves_with_its_metadata_and_its_image(cluster):
    move_and_compare(cluster)


def test_it_moves_back_through_the_leader_when_the_port_is_closed(cluster):
    source, target = holder(cluster)
    chain = f"type filter hook input priority 0; tcp dport {SHARE_PORT} reject;"
    cluster[source].inside("nft", f"table inet closed {{ chain input {{ {chain} }}; }}")
    try:
        move_and_compare(cluster)
    finally:
        cluster[source].inside("nft", "delete table inet closed")
    assert "is relayed by the leader" in cluster[target].log.read_text()


def test_a_third_node_cannot_read_a_volume_that_is_being_moved(cluster):
    manager, (source, target) = cluster["m1"], holder(cluster)
    cluster.pause(target)
    try:
        move_id = begin_move(cluster, target)
        answers = manager.inside(
            sys.executable, "-c", ASK, str(manager.data_root / "swarm/certificates"),
            manager.engine.get("/swarm")["ID"], move_id,
            cluster[source].engine.get("/info")["Swarm"]["NodeID"],
            f"{cluster[source].address}:{SHARE_PORT}", f"{manager.address}:2377",
        ).stdout.splitlines()  # fmt: skip
        assert manager.engine.get(f"/swarmd/volume-moves/{move_id}")["Phase"] == "copying"
        manager.engine.delete(f"/swarmd/volume-moves/{move_id}")
    finally:
        cluster.resume(target)
    assert "no active move or standby of this volume to this node" in answers[0]
    assert "is not the target of an active move" in answers[1]


def test_a_full_target_fails_the_move_and_the_service_keeps_running(cluster):
    source, target = holder(cluster)
    [task] = cluster["m1"].running("db")
    (data(cluster, source) / "large").write_bytes(os.urandom(20_000_000))
    ballast = cluster[target].data_root / "nearly-full"
    space = os.statvfs(ballast.parent)
    with ballast.open("wb") as file:
        os.posix_fallocate(file.fileno(), 0, space.f_bavail * space.f_frsize - 10_000_000)
    try:
        phase, error = outcome(cluster, begin_move(cluster, target))
    finally:
        ballast.unlink()

    assert (phase, "space" in error or "full" in error) == ("failed", True), error
    assert [one["ID"] for one in cluster["m1"].running("db")] == [task["ID"]]
    volumes = cluster[target].data_root / "volumes"
    wait_for("the staging directory to go", lambda: not any(volumes.glob(".*")))
    # A periodic probe may have seen the ballast. The node then refuses volumes until the next one.
    wait_for(
        "the target to report free space",
        lambda: (
            "full" not in cluster["m1"].engine.get(f"/nodes/{target}")["Status"].get("Message", "")
        ),
        seconds=2 * LOOK_SECONDS,
    )


def test_the_logs_of_its_tasks_outlast_a_stale_copy(cluster):
    if len(states(cluster)) == 1:
        move_and_compare(cluster)
    manager, (_, stale) = cluster["m1"], holder(cluster)

    def lines(*flags):
        log = manager.ctl("service", "logs", *flags, "db").stdout
        return sorted(line for line in log.splitlines() if f"@{stale}" in line)

    before = lines(), lines("--since=1h")
    assert all(before)
    manager.ctl("volume", "rm", "--node", stale, "db")
    wait_for("the stale copy to go", lambda: len(states(cluster)) == 1)
    assert not cluster[stale].engine.get("/containers/json", all="1")
    assert (lines(), lines("--since=1h")) == before


def test_no_copy_is_pruned_without_a_manager_and_a_stale_one_can_be_removed(cluster):
    if len(states(cluster)) == 1:
        move_and_compare(cluster)
    current, stale = (cluster[name] for name in holder(cluster))
    stale.import_hello("1")
    created = stale.docker("create", "--name", "mine", "-v", "db:/data", "hello:1")
    assert "volume db on this node is stale" in created.stderr
    stale.docker("rm", "mine")
    cluster["m1"].ctl("service", "update", "--detach", "--replicas", "0", "db")
    wait_for("the task to go", lambda: not current.engine.get("/containers/json"))
    current.docker("container", "prune", "--force")
    cluster.stop("m1")
    current.stop()
    current.start()

    for host, state in ((current, "current"), (stale, "stale")):
        assert host.docker("volume", "ls", "-q", "-f", "dangling=true").stdout == ""
        host.docker("volume", "prune", "--all", "--force")
        assert host.engine.get("/volumes/db")["Status"]["State"] == state
    stale.docker("volume", "rm", "db")
