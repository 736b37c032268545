"""The promises of docs/guides/standby.md, on one swarm.

The service has no lease and is idle, so that a starved machine neither stops it nor lengthens the interval.
"""

import contextlib
import json
import os
import re
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from common.model.engine_json import from_rfc3339
from integration.support import manual
from integration.support.cluster import Cluster, lab
from integration.support.freezer import freeze_probe
from integration.support.host import REPOSITORY, wait_for
from worker.volumes.disk import STANDBYS
from worker.volumes.standby_directory import StandbyDirectory
from worker.volumes.transfer.sender import SETTLE_SECONDS

PAGE = REPOSITORY / "docs/guides/standby.md"
TABLE_BYTES, PAGE_BYTES = 16_000_000, 8192
SHARE_PORT = 7946
FREEZE_POLL_SECONDS = 0.005
SYNC_SECONDS_MAX = 300.0
"""A change that meets a sync causes a freeze, and each freeze lengthens the interval."""
SERVE = 'trap "echo stopped >>/data/log; exit" TERM; echo started >>/data/log; sleep 9999 & wait'
COUNT = f"""busybox head -c {TABLE_BYTES} /dev/urandom >/first/count
while :; do n=$((n + 1)); echo $n 1<>/first/count; echo $n 1<>/second/count; done"""
"""The first file is large, so that the count goes on while it is read."""
TRIAL = """
services:
  db:
    image: hello:1
    command: sh -c 'echo row >/data/customer; exec sleep 9999'
    healthcheck: {disable: true}
    stop_signal: KILL
    volumes: ["data:/data"]
    deploy:
      placement: {constraints: [node.role==worker]}
      update_config: {monitor: 100ms}
      labels: {swarmd.volume.standby: 10s}
volumes: {data: {}}
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    hosts, file_systems = ("m1", "w1", "w2"), ("tmpfs", "ext4", "xfs")
    with lab(f"swarmd-sb{os.getpid()}", hosts, disk_bytes=2**30, file_systems=file_systems) as made:
        made.start()
        made.form(hosts[:1], hosts[1:])
        made["w1"].import_hello("1")
        made["w1"].engine.post("/volumes/create", {"Name": "pgdata"})
        (data(made, "w1") / "table").write_bytes(os.urandom(TABLE_BYTES))
        wait_for("the leader to know the volume", lambda: listed(made, "Volumes"))
        made["m1"].ctl(
            "service", "create", "--detach", "--name", "db", "--no-healthcheck",
            "--constraint", "node.role==worker", "--update-monitor", "100ms",
            "--mount", "source=pgdata,target=/data", "hello:1", "sh", "-c", SERVE,
        )  # fmt: skip
        wait_for("the task", lambda: made["m1"].running("db") and log(made, "w1"))
        yield made


def data(cluster, node, volume="pgdata"):
    return cluster[node].data_root / "volumes" / volume / "_data"


def log(cluster, node):
    path = data(cluster, node) / "log"
    return path.read_text() if path.exists() else ""


def table(cluster, node, volume="pgdata"):
    """A checksum, which keeps a failure readable."""
    return hash((data(cluster, node, volume) / "table").read_bytes())


def change_a_page(cluster, node):
    with (data(cluster, node) / "table").open("r+b", buffering=0) as file:
        file.seek(TABLE_BYTES // 2)
        file.write(os.urandom(PAGE_BYTES))
        os.fsync(file.fileno())


def listed(cluster, kind):
    found = cluster["m1"].engine.get("/swarmd/volumes", name="pgdata")
    return {one["Node"]: one for one in found.get(kind, ())}


def wait_for_sync(cluster, node, since=None):
    """The standby on the node, once it has the writes up to a time (default: now)."""
    since = time.time() if since is None else since

    def look():
        standby = listed(cluster, "Standbys").get(node)
        return standby and standby["DataAt"] and from_rfc3339(standby["DataAt"]) > since and standby

    return wait_for(f"a sync to {node}", look, seconds=SYNC_SECONDS_MAX)


def set_interval(cluster, interval):
    cluster["m1"].ctl("service", "update", "--detach", "--standby", interval, "db")


def run_a_sync(cluster, node):
    """Syncs run only on demand, to save CPU time and to keep them out of the byte counts."""
    now = time.time()
    set_interval(cluster, "1s")
    standby = wait_for_sync(cluster, node, now)
    set_interval(cluster, "1h")
    wait_for("the syncs to end", lambda: not listed(cluster, "Standbys")[node]["IsCopying"])
    return standby


def received_bytes(host):
    [link] = json.loads(host.inside("ip", "-j", "-s", "link", "show", "eth0").stdout)
    return link["stats64"]["rx"]["bytes"]


@contextlib.contextmanager
def receiving_only_the_difference(host):
    before = received_bytes(host)
    yield
    assert PAGE_BYTES < received_bytes(host) - before < TABLE_BYTES / 8


def documented(beginning):
    """The arguments of a command of the manual, and its output there."""
    [step] = (one for one in manual.steps(PAGE) if one.command.startswith(f"swarmctl {beginning}"))
    return step.command.split()[1:], general(step.output)


def general(output):
    return manual.plain(re.sub(r"[\d.]+MB|\d{4}-\S+Z", "VALUE", output))


def task_ids(cluster):
    return [task["ID"] for task in cluster["m1"].running("db")]


def the_manuals_command_creates_a_standby_without_a_restart(cluster):
    cluster["m1"].ctl(*documented("service update")[0])
    wait_for_sync(cluster, "w2", since=0)

    command, expected = documented("volume ls")
    # The size is left out if its node is slow to answer.
    wait_for(expected, lambda: general(cluster["m1"].ctl(*command, check=False).stdout) == expected)
    assert log(cluster, "w1") == "started\n"
    assert received_bytes(cluster["w2"]) > TABLE_BYTES


def the_image_and_the_standby_survive_a_prune_on_the_target(cluster):
    target = cluster["w2"]
    [image] = wait_for("the image", lambda: target.engine.get("/images/json"))

    pruned = target.ctl("system", "prune", "--all", "--force").stdout
    target.ctl("volume", "prune", "--all", "--force")

    assert "deleted" not in pruned.lower()
    assert [one["Id"] for one in target.engine.get("/images/json")] == [image["Id"]]
    with receiving_only_the_difference(target):
        change_a_page(cluster, "w1")
        run_a_sync(cluster, "w2")


def a_command_for_volumes_says_that_the_node_has_only_a_standby(cluster, command):
    done = cluster["m1"].ctl("volume", command, "--node", "w2", "pgdata", check=False)
    assert (done.returncode, "has only its standby" in done.stderr) == (1, True)


def an_idle_volume_is_not_frozen(cluster):
    changed_at = (data(cluster, "w1") / "table").stat().st_ctime
    wait_for("the last change to settle", lambda: time.time() > changed_at + SETTLE_SECONDS)
    is_frozen = freeze_probe(cluster["w1"], "db")
    with ThreadPoolExecutor(1) as pool:
        passing = pool.submit(run_a_sync, cluster, "w2")
        while not wait([passing], FREEZE_POLL_SECONDS).done:
            assert not is_frozen()
    assert passing.result()["FrozenSeconds"] == 0


def only_the_difference_is_sent_after_a_power_cut(cluster, node):
    change_a_page(cluster, "w1")
    cluster.power_cut(node)
    cluster.start(node)

    with receiving_only_the_difference(cluster["w2"]):
        wait_for("the task", lambda: cluster["w1"].engine.get("/containers/json"))
        run_a_sync(cluster, "w2")


def a_sync_goes_through_the_leader_when_the_port_is_closed(cluster):
    change_a_page(cluster, "w1")
    chain = f"type filter hook input priority 0; tcp dport {SHARE_PORT} reject;"
    cluster["w1"].inside("nft", f"table inet closed {{ chain input {{ {chain} }}; }}")
    try:
        run_a_sync(cluster, "w2")
    finally:
        cluster["w1"].inside("nft", "delete table inet closed")
    assert "is relayed by the leader" in cluster["w2"].log.read_text()


def node_recover_takes_the_standby_and_the_old_copy_keeps_the_lost_writes(cluster):
    manager, copied = cluster["m1"], table(cluster, "w1")
    change_a_page(cluster, "w1")
    latest = table(cluster, "w1")
    cluster.power_cut("w1")
    wait_for(
        "w1 to be down",
        lambda: listed(cluster, "Volumes")["w1"]["NodeState"] == "down",
        seconds=SYNC_SECONDS_MAX,
    )

    command, expected = documented("node recover")
    printed = general(manager.ctl(*command, "--yes").stdout)

    assert printed.startswith(expected.removesuffix("Continue? [y/N] y\n"))
    assert table(cluster, "w2") == copied
    tasks = task_ids(cluster)
    cluster.start("w1")
    wait_for_sync(cluster, "w1", since=0)
    assert task_ids(cluster) == tasks
    assert table(cluster, "w1") == latest
    manager.ctl("volume", "forget", "pgdata", listed(cluster, "Volumes")["w1"]["History"])


def a_move_to_the_standby_sends_only_the_difference_and_loses_nothing(
    cluster, source, target, command
):
    wait_for_sync(cluster, target, since=0)
    cluster["m1"].ctl("volume", "rm", "--node", target, "pgdata")  # a move could start from it
    wait_for("the stale copy to go", lambda: target not in listed(cluster, "Volumes"))
    change_a_page(cluster, source)

    with receiving_only_the_difference(cluster[target]):
        cluster["m1"].ctl(*command.split())

    assert table(cluster, target) == table(cluster, source)
    assert log(cluster, source).endswith("stopped\n")
    wait_for("the task", lambda: log(cluster, target) == f"{log(cluster, source)}started\n")


def turning_it_off_deletes_the_standby(cluster):
    def copies():
        return sum("table" in files for _, _, files in os.walk(cluster["w1"].data_root / "volumes"))

    cluster["m1"].ctl("volume", "rm", "--node", "w1", "pgdata")
    cluster["m1"].ctl("node", "update", "--availability", "active", "w1")
    wait_for_sync(cluster, "w1", since=0)
    assert copies()

    cluster["m1"].ctl(
        *re.search(r"`(service update --standby off .*?)`", PAGE.read_text())[1].split()
    )

    wait_for("the standby to go", lambda: not listed(cluster, "Standbys") and not copies())


def the_manuals_failover_restarts_the_task_and_a_lower_limit_is_refused(cluster):
    manager, page, before = cluster["m1"], PAGE.read_text(), log(cluster, "w2")
    command = re.search(r"swarmctl (service update --failover-max-loss 5m .*)", page)[1]
    least = re.search(r"up to (\S+) in this example", page)[1]
    set_interval(cluster, "1m")

    refused = manager.ctl(*command.replace("5m", "2m").split(), check=False)
    manager.ctl(*command.split())

    assert f"must be at least {least}" in refused.stderr
    wait_for("the restart", lambda: log(cluster, "w2").startswith(f"{before}stopped\nstarted\n"))


def two_busy_volumes_are_from_the_same_instant(cluster):
    """Unlike the throttled databases, this writer never pauses, so a sync needs the freeze."""
    manager, names = cluster["m1"], ("first", "second")
    manager.ctl(
        "service", "create", "--detach", "--name", "pair", "--no-healthcheck", "--stop-signal", "KILL",
        "--constraint", "node.role==worker", *(f"--mount=source={one},target=/{one}" for one in names),
        "hello:1", "sh", "-ec", COUNT,
    )  # fmt: skip
    counts = [data(cluster, node, "second") / "count" for node in ("w1", "w2")]
    wait_for("the counters", lambda: any(one.exists() and one.read_text() for one in counts))

    def complete():
        standbys = manager.engine.get("/swarmd/volumes", name="first").get("Standbys", ())
        return next((one for one in standbys if one["DataAt"]), None)

    manager.ctl("service", "update", "--detach", "--standby", "1h", "pair")
    standby = wait_for("the standby", complete, seconds=SYNC_SECONDS_MAX)

    copy = StandbyDirectory(
        cluster[standby["Node"]].data_root / "volumes" / STANDBYS / standby["ID"]
    )
    first, second = (
        int((copy.tree(name) / "count").read_bytes().partition(b"\n")[0]) for name in names
    )
    manager.ctl("service", "rm", "pair")
    assert first - second in (0, 1)


def compose_down_with_volumes_leaves_no_copy(cluster, directory):
    def copies():
        roots = (cluster[node].data_root / "volumes" for node in ("w1", "w2"))
        return sum("customer" in files for root in roots for _, _, files in os.walk(root))

    def is_synced():
        found = cluster["m1"].engine.get("/swarmd/volumes", name="trial_data").get("Standbys", ())
        return any(standby["DataAt"] for standby in found) and copies() > 1

    file = directory / "compose.yaml"
    file.write_text(TRIAL)
    cluster["m1"].ctl("stack", "deploy", "-c", str(file), "trial")
    wait_for("the standby", is_synced, seconds=SYNC_SECONDS_MAX)

    done = cluster["m1"].ctl("compose", "-f", str(file), "-p", "trial", "down", "--volumes")

    assert "WARNING" not in done.stderr
    assert re.search(r"standby delete +trial_data", cluster["m1"].ctl("audit").stdout)
    wait_for("all copies to go", lambda: not copies())


def swarm_leave_keeps_the_standby_as_a_volume(cluster):
    wait_for_sync(cluster, "w1", since=0)
    cluster.kill("m1")

    cluster["w1"].ctl("swarm", "leave")

    [name] = cluster["w1"].ctl("volume", "ls", "--quiet", "--filter", "name=pgdata").stdout.split()
    assert re.fullmatch(r"pgdata-standby-\d+-\d+", name)
    assert table(cluster, "w1", name) == table(cluster, "w2")


def test_a_standby_from_its_creation_to_the_end_of_the_swarm(cluster, tmp_path):
    the_manuals_command_creates_a_standby_without_a_restart(cluster)
    the_image_and_the_standby_survive_a_prune_on_the_target(cluster)
    a_command_for_volumes_says_that_the_node_has_only_a_standby(cluster, "export")
    a_command_for_volumes_says_that_the_node_has_only_a_standby(cluster, "rm")
    an_idle_volume_is_not_frozen(cluster)
    only_the_difference_is_sent_after_a_power_cut(cluster, "w1")  # the source
    only_the_difference_is_sent_after_a_power_cut(cluster, "w2")  # the target
    a_sync_goes_through_the_leader_when_the_port_is_closed(cluster)
    node_recover_takes_the_standby_and_the_old_copy_keeps_the_lost_writes(cluster)
    a_move_to_the_standby_sends_only_the_difference_and_loses_nothing(
        cluster, "w2", "w1", "volume move pgdata w1"
    )
    a_move_to_the_standby_sends_only_the_difference_and_loses_nothing(
        cluster, "w1", "w2", "node drain w1"
    )
    turning_it_off_deletes_the_standby(cluster)
    the_manuals_failover_restarts_the_task_and_a_lower_limit_is_refused(cluster)
    two_busy_volumes_are_from_the_same_instant(cluster)
    compose_down_with_volumes_leaves_no_copy(cluster, tmp_path)
    swarm_leave_keeps_the_standby_as_a_volume(cluster)
