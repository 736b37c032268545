"""A rented lab with a protected PostgreSQL and its unprotected twin, both under writes."""

import contextlib
import itertools
import os
import shutil
import signal
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cli.lab.conditions import RENTED, Conditions
from common.model.engine_json import from_rfc3339
from integration.chaos.twin.rule import Outcome, outcome_of, printed_losses
from integration.support import postgres
from integration.support.cluster import Cluster, lab
from integration.support.host import Host, Release, wait_for

DISK_BYTES = 4 * 1024**3
INSERT_PAUSE_SECONDS = 0.2
WAIT_SECONDS_MAX = 180.0
STACK = """
volumes: {{data: {{}}}}
services:
  db:
    image: {image}
    pull_policy: never
    environment: {{NODE: "{{{{.Node.Hostname}}}}", REVISION: "1"}}
    volumes: ["data:{data}"]
    ports: [{{mode: host, published: {port}, target: 5432}}]
    deploy: {{update_config: {{monitor: 1s}}, placement: {{constraints: [{constraint}]}}}}
"""
SYSTEMCTL = '#!/bin/sh\n[ -e "$0.$(uname -n)" ] && echo stopping || echo running\n'


@dataclass(frozen=True, kw_only=True)
class _UnderSystemd(Release):
    """Its swarmd asks the ``systemctl`` of this directory whether the host is shutting down."""

    directory: Path

    @property
    def environment(self) -> dict[str, str]:
        path = f"{self.directory}:{os.environ['PATH']}"
        return super().environment | {"PATH": path, "NOTIFY_SOCKET": f"{self.directory}/notify"}


class TwinSwarm:
    """The data is on workers if there are any. ``source``, ``standby`` and ``leader`` are as of the last ``settle``."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.managers = [name for name in cluster.hosts if name.startswith("m")]
        self.workers = [name for name in cluster.hosts if name not in self.managers]
        self.holders = self.workers or self.managers
        self.source = self.standby = self.leader = self._twin_host = ""
        self._ports = itertools.count(postgres.PORT)
        self._twin_stack = ""

    @property
    def manager(self) -> Host:
        return next(host for name, host in self.cluster.running.items() if name in self.managers)

    @property
    def others(self) -> list[str]:
        return [name for name in self.cluster.hosts if name != self.source]

    def start(self, conditions: Conditions, spec: dict[str, Any] | None = None) -> None:
        """Forms the swarm, and imports the image."""
        cluster = self.cluster
        (systemctl := cluster.directory / "systemctl").write_text(SYSTEMCTL)
        systemctl.chmod(0o755)
        for host in cluster.hosts.values():
            host.release = _UnderSystemd(directory=cluster.directory)
            host.has_own_session = True
        cluster.set_conditions(dict.fromkeys(cluster.hosts, conditions))
        cluster.start()
        cluster.form(self.managers, self.workers, spec)
        (archive := cluster.directory / "image.tar").write_bytes(postgres.image_archive())
        for name in self.holders:
            postgres.import_image(cluster[name], archive)

    def set_up(self) -> None:
        self.start(RENTED)
        role = "worker" if self.workers else "manager"
        self.protected = self._deploy("shop", f"node.role=={role}")

    def _deploy(self, stack: str, constraint: str) -> postgres.Client:
        port, file = next(self._ports), self.cluster.directory / f"{stack}.yaml"
        file.write_text(
            STACK.format(image=postgres.IMAGE, data=postgres.DATA, port=port, constraint=constraint)
        )
        self.manager.ctl("stack", "deploy", "--resolve-image", "never", "-c", str(file), stack)
        hosts = [self.cluster[name] for name in self.holders]
        client = postgres.Client(hosts, port, INSERT_PAUSE_SECONDS)
        wait_for(f"the database of {stack}", client.verify, seconds=WAIT_SECONDS_MAX)
        return client

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        """After a failover, a new twin is deployed beside the protected stack."""
        host = wait_for("the database", self.protected.verify).node
        if host != self._twin_host:
            if self._twin_stack:
                self.manager.ctl("stack", "rm", self._twin_stack)
            self._twin_stack, self._twin_host = f"twin-{host}-{next(self._ports)}", host
            self.twin = self._deploy(self._twin_stack, f"node.hostname=={host}")
        with self.protected.writing(), self.twin.writing():
            printed = wait_for("the protection", self.protect, seconds=WAIT_SECONDS_MAX)
            self.dead_loss, self.cut_off_loss, self.lease_loss = printed_losses(printed)
            self.settle()
            yield

    def protect(self) -> str:
        """The command is refused while nodes are unknown, as after an election."""
        done = self.manager.ctl("stack", "protect", "shop", check=False)
        if done.returncode:
            print(f"    stack protect: {done.stderr.splitlines()[-1]}", flush=True)
            return ""
        return done.stdout + done.stderr

    def settle(self) -> None:
        """Waits until all nodes are ready, both stacks take writes, and the standby has synced since."""
        wait_for(
            "all nodes",
            lambda: self.cluster.ready(self.manager) == {*self.cluster.hosts},
            seconds=WAIT_SECONDS_MAX,
        )
        self.wait_for_write(self.protected)
        self.wait_for_write(self.twin)
        now = time.time()

        def has_synced() -> bool:
            time.sleep(1)
            answer = self.manager.engine.get("/swarmd/volumes", name="shop_data")
            for standby in answer.get("Standbys", ()):
                if standby["DataAt"] and from_rfc3339(standby["DataAt"]) > now:
                    source = self.manager.engine.get(f"/nodes/{standby['SourceID']}")
                    self.source, self.standby = source["Description"]["Hostname"], standby["Node"]
                    return True
            return False

        wait_for("a sync", has_synced, seconds=WAIT_SECONDS_MAX)
        self.leader = self.cluster.leader(self.managers)

    def wait_for_write(self, client: postgres.Client) -> None:
        count = len(client.acknowledged) + 1  # an answer may be on its way
        what = f"a write to the {'twin' if client is self.twin else 'protected stack'}"
        wait_for(what, lambda: len(client.acknowledged) > count, seconds=WAIT_SECONDS_MAX)

    def cut(self, name: str, others: Sequence[str]) -> None:
        """Clients still reach the host."""
        for other in others:
            self.cluster.cut(name, from_=other)

    def shut_down(self, *names: str) -> None:
        """All at once, each in systemd's order: swarmd, the containers, the disk, the power."""

        def shut_down_host(name: str) -> None:
            host, mark = self.cluster[name], self.cluster.directory / f"systemctl.{name}"
            mark.touch()
            host.stop()

            def supervisors() -> list[int]:
                return [pid for pid, line in host.processes() if "supervisor/main.py" in line]

            for pid in supervisors():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGTERM)
            wait_for(f"the containers of {name} to stop", lambda: not supervisors())
            host.inside("sync", "--file-system", str(host.data_root))
            host.power_cut()
            mark.unlink()

        with ThreadPoolExecutor(len(names)) as pool:
            list(pool.map(shut_down_host, names))


def take_outcome(client: postgres.Client, since: float) -> Outcome:
    """Compares the database with what it has acknowledged. A lost row is counted only once."""

    def read() -> set[int] | None:
        with contextlib.suppress(*postgres.UNAVAILABLE), client.connect() as connection:
            return {row for [row] in connection.run("select id from inserts")}
        return None

    expected, found = client.expected(), wait_for("the rows", read)
    for row in expected.keys() - found:
        client.accept_loss(expected[row], expected[row])
    return outcome_of(expected, found, since)


@contextlib.contextmanager
def twin_swarm(hosts: Sequence[str], logs: Path) -> Iterator[TwinSwarm]:
    """Leaves the hosts' logs in a new directory."""
    name = f"swarmd-tw{os.getpid()}"
    with lab(name, hosts, disk_bytes=DISK_BYTES, file_systems=("ext4",)) as cluster:
        try:
            swarm = TwinSwarm(cluster)
            swarm.set_up()
            yield swarm
        finally:
            logs.mkdir()
            for host in cluster.hosts.values():
                if host.log.exists():
                    shutil.copy(host.log, logs / f"{host.hostname}.log")
