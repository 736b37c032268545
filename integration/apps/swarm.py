"""A lab of three managers with disks of their own, operated with swarmctl."""

import functools
import os
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TypeVar

from cli.lab.lab import Lab
from cli.lab.lab_files import Records
from cli.lab.wait import wait_for
from common.engine_client.client import ApiError, CannotConnectError, Client
from integration.apps.outside import Outside
from integration.support.links import checked, run

T = TypeVar("T")
SWARMCTL = Path(sys.executable).with_name("swarmctl")
HOSTS = ("m1", "m2", "m3")
WAIT_SECONDS_MAX = 600.0
"""Only ends a run that is stuck: no result depends on it."""
POLL_SECONDS = 0.5
_LOGGED_NEWLINE = r"\n"
_STARTED = time.monotonic()


def say(text: str) -> None:
    print(f"[{time.monotonic() - _STARTED:4.0f} s] {text}", flush=True)


def until(what: str, look: Callable[[], T], seconds: float = WAIT_SECONDS_MAX) -> T:
    """Waits for a true value. The API may fail meanwhile, as it does during an election."""

    def attempt() -> T | None:
        try:
            return look()
        except (ApiError, CannotConnectError) as error:
            say(f"  waiting for {what}: {error}")
            return None

    return wait_for(what, attempt, seconds=seconds, pause=POLL_SECONDS)


class Swarm:
    """Commands go to a host that is on. ``directory`` has a log of them, with their output."""

    def __init__(self, name: str, directory: Path) -> None:
        self.name, self.directory = name, directory
        self._off: set[str] = set()

    @contextmanager
    def running(self, *, keep: bool) -> Iterator[None]:
        self.lab("up", "--managers", "3", "--workers", "0", "--disk", "8g")
        try:
            records = Records()
            self._hosts = Lab(records.read(self.name), records).hosts
            yield
        finally:
            for log in Records().state(self.name).glob("*/swarmd.log"):
                shutil.copy(log, self.directory / f"{log.parent.name}.log")
            if keep:
                say(f"to remove the lab: swarmctl lab down --name {self.name}")
            else:
                self.lab("down")

    @functools.cached_property
    def outside(self) -> Outside:
        """Names in .test get certificates of the local CA, so nothing contacts a public server."""
        ca = self.directory / "ca.pem"
        ca.write_text(self.ctl("route", "ca"))
        return Outside(self.name, [node["Status"]["Addr"] for node in self.get("/nodes")], ca)

    def tracebacks(self) -> set[str]:
        """The last line of each traceback that a daemon has logged, once the lab has ended."""
        return {
            f"{host}: {line.rpartition(_LOGGED_NEWLINE)[2]}"
            for host in HOSTS
            for line in (self.directory / f"{host}.log").read_text(errors="replace").splitlines()
            if "Traceback (most recent call last)" in line
        }

    def lab(self, command: str, *arguments: str | Path) -> None:
        self._run("lab", command, "--name", self.name, *arguments)

    def kill(self, host: str) -> None:
        self._off.add(host)
        self.lab("kill", host)

    def start(self, host: str) -> None:
        self.lab("start", host)
        until(f"{host} to be ready", lambda: self.nodes()[host]["Status"]["State"] == "ready")
        self._off.remove(host)

    @property
    def _socket(self) -> str:
        return next(host.socket for name, host in self._hosts.items() if name not in self._off)

    def ctl(self, *arguments: str | Path, **options: Any) -> str:
        """Runs swarmctl, and returns its standard output."""
        return self._run("-H", self._socket, *arguments, **options)

    def _run(
        self,
        *arguments: str | Path,
        variables: Mapping[str, str] | None = None,
        text: str = "",
        check: bool = True,
    ) -> str:
        began = time.monotonic() - _STARTED
        # The user's own SITE or WORDPRESS_TAG must not reach the examples.
        environment = {"PATH": os.environ["PATH"], "HOME": str(self.directory), **(variables or {})}
        done = run(
            SWARMCTL, *arguments, check=False, seconds=WAIT_SECONDS_MAX, input=text, env=environment
        )
        with (self.directory / "commands.log").open("a") as log:
            log.write(f"[{began:.0f} s] $ swarmctl {' '.join(map(str, arguments))}\n")
            log.write(f"{done.stdout}{done.stderr}")
            log.write(f"[{time.monotonic() - _STARTED:.0f} s] exit code {done.returncode}\n\n")
        return (checked(done) if check else done).stdout

    def get(self, path: str) -> Any:
        """Reads from the API, which is cheaper to poll than swarmctl."""
        return Client(self._socket, {}, timeout_seconds=WAIT_SECONDS_MAX).get(path)

    def nodes(self) -> dict[str, Any]:
        return {node["Description"]["Hostname"]: node for node in self.get("/nodes")}

    def leader(self) -> str:
        leaders = [
            name for name, node in self.nodes().items() if node["ManagerStatus"].get("Leader")
        ]
        return leaders[0]

    def problems(self) -> list[str]:
        """The rows of ``status``, where an incident stands for its problems."""
        answer = self.get("/swarmd/problems")
        incidents = {one["ID"]: one for one in answer.get("Incidents", ())}
        shown = (incidents.get(one.get("Incident"), one) for one in answer["Problems"])
        return sorted(
            {f"{one['Kind']} {one['Name']}: {'; '.join(one['Reasons'])}" for one in shown}
        )

    def copies(self, stack: str) -> list[Any]:
        """The copies of a stack's volumes."""
        copies = self.get("/swarmd/volumes")["Volumes"]
        return [copy for copy in copies if copy["Name"].startswith(f"{stack}_")]

    def data_hosts(self, stack: str) -> set[str]:
        return {copy["Node"] for copy in self.copies(stack) if copy["State"] == "current"}

    def tasks(self, service: str) -> dict[str, str]:
        """The hosts of a service's running tasks, by task ID."""
        names = {node["ID"]: name for name, node in self.nodes().items()}
        identity = self.get(f"/services/{service}")["ID"]
        return {
            task["ID"]: names[task["NodeID"]]
            for task in self.get("/tasks")
            if task["ServiceID"] == identity
            and task["DesiredState"] == task["Status"]["State"] == "running"
        }

    def runs(self, service: str) -> list[Any]:
        return self.get(f"/swarmd/services/{self.get(f'/services/{service}')['ID']}/runs")
