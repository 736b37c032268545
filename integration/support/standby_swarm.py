"""A lab swarm whose databases have standbys and automatic failover, and the invariants that hold after any fault.

A starved machine causes failovers of its own. They are judged like all others, so nothing here expects a certain node.
"""

import contextlib
import json
import os
import re
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from pathlib import Path
from typing import Any, TypeVar

from cli.lab import wait
from common.engine_client.client import ApiError, Client
from common.model.engine_json import from_rfc3339
from common.text.numbers import seconds
from integration.support import postgres
from integration.support.acknowledged_rows import Failover, check_sessions
from integration.support.checked_databases import PACKAGES, POSTGRES, SQLITE, Database, Writers
from integration.support.cluster import Cluster, lab
from integration.support.host import NOT_PULLED, Host
from integration.support.stateful import SWARM_SPEC

T = TypeVar("T")
Json = dict[str, Any]
DATABASES = (POSTGRES, SQLITE)
LEASE = {"swarmd.disconnect.stop-after": "5s"}
FAILOVER = {"swarmd.volume.standby": "2s", "swarmd.volume.failover-max-loss": "1h"}
DISK_BYTES = 1024**3
WAIT_SECONDS_MAX = 240.0
POLL_SECONDS, REPORT_POLL_SECONDS = 0.25, 2.0
LOSS_REPORT = re.compile(r"it gave up at most (\S+) of writes: those on \S+ after (\S+)")


class StandbySwarm:
    """Observes the managers and the clients."""

    def __init__(self, cluster: Cluster, managers: Sequence[str], holders: Sequence[str]) -> None:
        self.cluster, self.managers, self.holders = cluster, managers, holders
        hosts = [cluster[name] for name in holders]
        self.writers = {one.name: Writers(one, hosts) for one in DATABASES}
        self.leader = managers[0]
        """As of the last ``settle``: asking at the moment of a fault would delay it."""
        self.lost = ""
        """A host that is cut off, and is therefore not asked."""
        self.losses: dict[str, list[int]] = {}
        """For each database, the rows that each of its failovers has lost."""
        self._failovers: dict[str, dict[str, Failover]] = {one.volume: {} for one in DATABASES}
        self._reports_read_at = 0.0
        self._log: list[str] = []

    @property
    def manager(self) -> Host:
        running = self.cluster.running
        return next(running[one] for one in self.managers if one in running and one != self.lost)

    @property
    def api(self) -> Client:
        return self.manager.engine

    def note(self, text: str) -> None:
        self._log.append(f"{time.strftime('%T')} {text}\n")

    def wait_for(self, what: str, look: Callable[[], T | None], pause: float = POLL_SECONDS) -> T:
        """Polls through elections, and collects the reports of failovers meanwhile."""

        def attempt() -> Any:
            for writers in self.writers.values():
                writers.raise_failure()
            for name, host in self.cluster.running.items():
                assert host.is_alive(), f"swarmd on {name} has exited"
            try:
                if time.monotonic() > self._reports_read_at + REPORT_POLL_SECONDS:
                    self._read_reports()
                return look()
            except ApiError as error:
                is_outdated = "update out of sequence" in str(error)
                if error.status != HTTPStatus.SERVICE_UNAVAILABLE and not is_outdated:
                    raise
                return None

        self.note(f"  waiting for {what}")
        return wait.wait_for(what, attempt, seconds=WAIT_SECONDS_MAX, pause=pause)

    # ------------------------------------------------------------------------------ commands

    def deploy(self) -> None:
        """The lease comes afterwards, so that it cannot interrupt the creation of a database."""
        others = sorted(self.cluster.hosts.keys() - self.holders)
        for one in DATABASES:
            self.manager.ctl(
                "service", "create", "--detach", "--name", one.name, *NOT_PULLED,
                "--restart-delay", "100ms", "--stop-grace-period", "1s", "--label", "swarmd.drain=100ms",
                "--update-failure-action", "continue", "--update-monitor", "100ms",
                "--publish", f"mode=host,published={one.port},target={one.port}",
                *(f"--constraint=node.hostname!={name}" for name in others),
                *(f"--mount=source={name},target={path}" for name, path in one.volumes.items()),
                postgres.IMAGE, "sh", "-c", one.script,
            )  # fmt: skip
        for one in DATABASES:
            self.wait_for_write(one)
            self._set_labels(one, LEASE | FAILOVER)
        self.settle()

    def _set_labels(self, database: Database, labels: Mapping[str, str]) -> None:
        def update() -> bool:
            service = self.api.get(f"/services/{database.name}")
            spec, version = service["Spec"], str(service["Version"]["Index"])
            spec["Labels"] |= labels
            self.api.post(f"/services/{service['ID']}/update", spec, version=version)
            return True

        self.wait_for(f"the update of {database.name}", update)

    def give_up_old_copies(self) -> None:
        """Bounds the disk space. What is refused now, as during a recovery, is left for the next time."""
        with contextlib.suppress(ApiError):
            copies = self.api.get("/swarmd/volumes")["Volumes"]
            self._read_reports()
            for copy in (one for one in copies if one["State"] == "stale"):
                name = copy["Name"]
                try:
                    self.api.post(f"/swarmd/volumes/{name}/forget", {"History": copy["History"]})
                    self.api.on_node(copy["Node"]).delete(f"/volumes/{name}")
                except ApiError as error:
                    self.note(f"  {name} stays on {copy['Node']}: {error}")

    # --------------------------------------------------------------------------- observations

    def standbys(self, database: Database) -> list[Json]:
        return self.api.get("/swarmd/volumes", name=database.volume).get("Standbys", [])

    def wait_for_write(self, database: Database, *, not_on: str = "") -> str:
        """Returns the node that accepts the next write."""
        writers, now = self.writers[database.name], time.time()
        return self.wait_for(
            f"a write to {database.name}" + (not_on and f" on another node than {not_on}"),
            lambda: None if (node := writers.node_since(now)) == not_on else node,
        )

    def _read_reports(self) -> None:
        """``status`` prints whole seconds. The new history has the exact time, which is the stricter test."""
        for problem in self.api.get("/swarmd/problems")["Problems"]:
            name, known = problem["Name"], self._failovers.get(problem["Name"])
            if problem["Kind"] != "volume-failover" or known is None:
                continue
            if (text := problem["Reasons"][0]) not in known:
                loss, printed = LOSS_REPORT.fullmatch(text).groups()
                histories = self.api.get(f"/swarmd/volumes/{name}/histories")["Histories"]
                times = [from_rfc3339(one["BranchedAt"]) for one in histories if one["BranchedAt"]]
                [data_at] = (at for at in times if int(at) == from_rfc3339(printed))
                target = problem["State"].removeprefix("failed over to ")
                known[text] = Failover(target=target, data_at=data_at, loss_seconds=seconds(loss))
                self.note(f"  {name} {problem['State']}: {text}")
        self._reports_read_at = time.monotonic()

    # ----------------------------------------------------------------------------- invariants

    def settle(self) -> None:
        """Waits until the swarm is whole and could fail over again, and judges all that the clients have seen."""
        self.wait_until_ready()
        for database in DATABASES:
            self._wait_for_standby(database)
        self.wait_for("every task to have its lease", self._can_fail_over)
        self.check()
        self.leader = self.cluster.leader(self.managers)

    def wait_until_ready(self) -> None:
        self.wait_for(
            "all nodes", lambda: self.cluster.ready(self.manager) == {*self.cluster.hosts}
        )

    def _can_fail_over(self) -> bool:
        return all(
            one["Kind"] != "failover-impossible"
            for one in self.api.get("/swarmd/problems")["Problems"]
        )

    def _wait_for_standby(self, database: Database) -> None:
        """The interrupted sync must end, and the last one must have succeeded."""
        now = time.time()

        def has_succeeded(standby: Json) -> bool:
            if not standby["DataAt"] or standby["Note"]:
                return False
            return not standby["IsCopying"] or from_rfc3339(standby["DataAt"]) > now

        self.wait_for(
            f"a successful sync of {database.name}",
            lambda: any(map(has_succeeded, self.standbys(database))),
        )

    def check(self) -> None:
        """Each database must accept writes, which its client sends only after the consistency checks."""
        for database in DATABASES:
            self.wait_for_write(database)
            sessions = list(self.writers[database.name].sessions)
            self.wait_for("the reports", lambda: self._read_reports() or True)
            failovers = list(self._failovers[database.volume].values())
            try:
                self.losses[database.name] = check_sessions(sessions, failovers)
            except AssertionError as error:
                error.add_note(f"database: {database.name}")
                raise

    def save_logs_and_state(self) -> Path:
        """Copies the logs and the swarm's state into a new directory."""
        directory = Path(tempfile.mkdtemp(prefix="swarmd-standby-failure-"))
        (directory / "faults.log").write_text("".join(self._log))
        for name, host in self.cluster.hosts.items():
            shutil.copy(host.log, directory / f"{name}.log")
        paths = ["/nodes", "/tasks", "/swarmd/volumes", "/swarmd/problems"]
        for path in (*paths, *(f"/swarmd/services/{one.name}/failures" for one in DATABASES)):
            with contextlib.suppress(Exception):  # there may be no manager
                state = json.dumps(self.api.get(path), indent=1)
                (directory / f"{path[1:].replace('/', '-')}.json").write_text(state)
        return directory


@contextlib.contextmanager
def standby_swarm(
    name: str, managers: Sequence[str], holders: Sequence[str]
) -> Iterator[StandbySwarm]:
    """Both databases under write load. They and their standbys are on the holders."""
    workers = [one for one in holders if one not in managers]
    with lab(
        f"swarmd-{name}{os.getpid()}",
        (*managers, *workers),
        disk_bytes=DISK_BYTES,
        file_systems=("ext4", "xfs"),
    ) as cluster:
        cluster.start()
        cluster.form(managers, workers, SWARM_SPEC)
        _load_image(cluster, holders)
        swarm = StandbySwarm(cluster, managers, holders)
        with contextlib.ExitStack() as stack:
            for writers in swarm.writers.values():
                stack.enter_context(writers.running())
            try:
                swarm.deploy()
                yield swarm
            except Exception as error:
                error.add_note(f"logs and state: {swarm.save_logs_and_state()}")
                raise


def _load_image(cluster: Cluster, names: Sequence[str]) -> None:
    archive = cluster.directory / "image.tar"
    archive.write_bytes(postgres.image_archive(PACKAGES))
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda name: postgres.import_image(cluster[name], archive), names))
    archive.unlink()
