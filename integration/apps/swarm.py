"""A lab of hosts with disks of their own, and its administrator."""

import functools
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from cli.lab.lab import Lab
from cli.lab.lab_files import Records
from common.engine_client.client import Client
from integration.apps.outside import Outside
from integration.apps.progress import WAIT_SECONDS_MAX, say, until
from integration.apps.user import User
from integration.support.host import REPOSITORY

HOSTS = ("m1", "m2", "m3")
HOMES = ("w1", "w2")
"""The workers of ``--homes``."""
WRONG_CLOCKS = {"m1": "+2m", "m3": "-3m"}
"""The first leader is fast."""
_LOGGED_NEWLINE = r"\n"


class Swarm:
    """Users reach it from outside, with credentials. Only the test's observations use the hosts' sockets."""

    def __init__(self, name: str, directory: Path, host_names: tuple[str, ...]) -> None:
        self.name, self.directory, self.host_names = name, directory, host_names
        self.managers = [host for host in host_names if host not in HOMES]
        self.has_homes = len(self.managers) < len(host_names)
        self.admin = User(directory, REPOSITORY, name, directory / "admin.tar")
        self._root = User(directory, directory)
        self._off: set[str] = set()

    @contextmanager
    def running(self, *, keep: bool, rented: bool, wrong_clocks: bool) -> Iterator[None]:
        flags = [*(["--rented"] if rented else []), *(["--clock", "0"] if wrong_clocks else [])]
        if self.has_homes:
            flags += ["--nat", "home", "--delay", "30ms", "--encrypt-traffic"]
        managers, workers = len(self.managers), len(self.host_names) - len(self.managers)
        self.lab("up", f"--managers={managers}", f"--workers={workers}", "--disk", "8g", *flags)
        try:
            for host, offset in WRONG_CLOCKS.items() if wrong_clocks else ():
                if host in self.host_names:
                    self.lab("set", host, "--clock", offset)
            records = Records()
            lab = Lab(records.read(self.name), records)
            self.hosts, self.switch = lab.hosts, lab.switch
            self._admit_administrator()
            yield
        finally:
            for log in Records().state(self.name).glob("*/swarmd.log"):
                shutil.copy(log, self.directory / f"{log.parent.name}.log")
            if keep:
                say(f"to remove the lab: swarmctl lab down --name {self.name}")
            else:
                self.lab("down")

    def _admit_administrator(self) -> None:
        """In a real cluster, these two commands go over the ssh connection of ``cluster create``."""
        ctl = functools.partial(self._root.ctl, "-H", self.hosts[HOSTS[0]].socket)
        ctl("swarm", "update", "--api-port", "2376")
        ctl("access", "create", "admin", "--role", "admin", "-o", self.admin.credential)

    def reveal(self, secret: str) -> str:
        return self.admin.ctl("secret", "reveal", secret, is_output_logged=False).strip()

    @functools.cached_property
    def outside(self) -> Outside:
        """Names in .test get certificates of the local CA, so nothing contacts a public server."""
        ca = self.directory / "ca.pem"
        ca.write_text(self.admin.ctl("route", "ca"))
        return Outside(self.name, [self.hosts[name].address for name in self.managers], ca)

    def tracebacks(self) -> set[str]:
        """The last line of each traceback that a daemon has logged, once the lab has ended."""
        return {
            f"{host}: {line.rpartition(_LOGGED_NEWLINE)[2]}"
            for host in self.host_names
            for line in (self.directory / f"{host}.log").read_text(errors="replace").splitlines()
            if "Traceback (most recent call last)" in line
        }

    def lab(self, command: str, *arguments: str | Path) -> None:
        self._root.ctl("lab", command, "--name", self.name, *arguments)

    def kill(self, host: str) -> None:
        self._off.add(host)
        self.lab("kill", host)

    def start(self, host: str) -> None:
        self.lab("start", host)
        until(f"{host} to be ready", lambda: self.nodes()[host]["Status"]["State"] == "ready")
        self._off.remove(host)

    def clients(self) -> list[Client]:
        """Of the hosts that are on."""
        return [
            Client(host.socket, {}, timeout_seconds=WAIT_SECONDS_MAX)
            for name, host in self.hosts.items()
            if name not in self._off
        ]

    def get(self, path: str) -> Any:
        """Reads from the API, which is cheaper to poll than swarmctl."""
        return self.clients()[0].get(path)

    def nodes(self) -> dict[str, Any]:
        return {node["Description"]["Hostname"]: node for node in self.get("/nodes")}

    def leader(self) -> str:
        leaders = [
            name
            for name, node in self.nodes().items()
            if node.get("ManagerStatus", {}).get("Leader")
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

    def last_release(self, stack: str) -> Any:
        return self.get(f"/swarmd/stacks/{stack}")["Releases"][-1]

    def runs(self, service: str) -> list[Any]:
        return self.get(f"/swarmd/services/{self.get(f'/services/{service}')['ID']}/runs")
