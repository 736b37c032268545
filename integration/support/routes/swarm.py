"""A lab swarm with routed services, and what each route should answer."""

import contextlib
import itertools
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from integration.support.cluster import Cluster, lab
from integration.support.host import wait_for
from integration.support.routes.application import IMAGE, import_image
from integration.support.routes.clients import Answer, Clients, Connection, Expected

HOME: Final = "m1"
"""The node of the service ``chat``, which is never updated or moved."""
CHAT, SHOP = "chat.test", "shop.test"
QUICK: Final = (
    "--update-order=start-first", "--update-monitor=100ms", "--update-failure-action=rollback",
    "--rollback-order=start-first", "--rollback-monitor=100ms", "--rollback-parallelism=0", "--restart-delay=100ms",
)  # fmt: skip


@dataclass
class Site:
    """A service with routes."""

    name: str
    routes: list[str]
    build: int
    replicas: int
    port: int = 80
    also: set[int] = field(default_factory=set)
    """Other builds that may answer, during a deploy."""


class Swarm:
    """Runs commands, and tells the clients what to expect."""

    def __init__(self, cluster: Cluster, managers: Sequence[str]) -> None:
        self.cluster, self.managers = cluster, managers
        self._namespace = Path("/run/netns", cluster.switch.namespace)
        self.clients = Clients(self._namespace)
        self.sites: dict[str, Site] = {}
        self.numbers = itertools.count(1)
        self.log: list[str] = []
        self._ca = ""

    def note(self, text: str) -> None:
        self.log.append(f"{time.strftime('%T')} {text}")

    def ctl(
        self, *words: str, node: str = HOME, check: bool = True
    ) -> subprocess.CompletedProcess[str]:
        self.note(f"  {node}$ swarmctl {' '.join(words)}")
        done = self.cluster[node].ctl(*words, check=check)
        self.note(f"  exit code {done.returncode} {done.stderr.strip()}")
        return done

    def connect(self, node: str) -> Connection:
        """It accepts any certificate."""
        return Connection(self._namespace, self.cluster[node].address)

    def ask(self, node: str, route: str, method: str = "GET", *, verifies: bool = True) -> Answer:
        """One request on a new connection, as from a browser that trusts the local CA."""
        if verifies and not self._ca:
            self._ca = self.ctl("route", "ca").stdout
        host, address = route.partition("/")[0], self.cluster[node].address
        connection = Connection(self._namespace, address, host, self._ca if verifies else "")
        with contextlib.closing(connection):
            return connection.ask(route, method)

    def expect(self, changing: Sequence[str] = ()) -> None:
        """A path that is being added or removed may lead to the service that has the whole host."""
        owners = {route: site for site in self.sites.values() for route in site.routes}
        expected = {}
        for route, site in owners.items():
            sites = [site, owners.get(route.partition("/")[0], site)][: 1 + (route in changing)]
            builds = {one.name: frozenset({one.build, *one.also}) for one in sites}
            expected[route] = Expected(builds, may_be_missing=route in changing)
        self.clients.expect(expected)

    def confirm(self, site: Site) -> None:
        """What exit code 0 promises: every node serves the routes now, with their certificate and this build."""
        site.also.clear()
        self.expect()
        for node, route in itertools.product(self.cluster.running, site.routes):
            answer = self.ask(node, route)
            assert answer == Answer(200, site.name, site.build), f"{route} on {node}: {answer}"

    def flags_of(self, site: Site) -> list[str]:
        """Those of ``service create``."""
        variables = (f"SERVICE={site.name}", f"BUILD={site.build}", f"PORT={site.port}")
        return [
            f"--name={site.name}", f"--replicas={site.replicas}", *QUICK,
            *(f"--env={one}" for one in variables),
            *(f"--route={route}:{site.port}" for route in site.routes),
        ]  # fmt: skip

    def create(self, name: str, route: str, replicas: int, *flags: str) -> Site:
        site = self.sites[name] = Site(name, [route], next(self.numbers), replicas)
        self.expect(changing=site.routes)
        self.ctl("service", "create", *self.flags_of(site), *flags, IMAGE)
        self.confirm(site)
        return site

    def remove(self, site: Site) -> None:
        self.expect(changing=site.routes)
        self.ctl("service", "rm", site.name)
        del self.sites[site.name]
        self.expect()

    def wait_for_nodes(self) -> None:
        names = set(self.cluster.hosts)
        wait_for("all nodes to be ready", lambda: self.cluster.ready(self.cluster[HOME]) == names)

    def check(self) -> None:
        assert not self.clients.violations, "\n".join(self.clients.violations)
        for name, host in self.cluster.running.items():
            assert host.is_alive(), f"swarmd on {name} has exited"

    @contextlib.contextmanager
    def under_load(self) -> Iterator[None]:
        addresses = {name: host.address for name, host in self.cluster.hosts.items()}
        with self.clients.running(addresses, steady=CHAT, changing=SHOP):
            yield
        self.check()

    def save_logs(self) -> Path:
        directory = Path(tempfile.mkdtemp(prefix="swarmd-routes-failure-"))
        (directory / "steps.log").write_text("\n".join([*self.log, *self.clients.violations, ""]))
        for name, host in self.cluster.hosts.items():
            shutil.copy(host.log, directory / f"{name}.log")
        return directory


@contextlib.contextmanager
def routed_swarm(managers: Sequence[str], workers: Sequence[str]) -> Iterator[Swarm]:
    """A swarm with the services ``chat`` and ``shop``."""
    with lab(f"swarmd-h{os.getpid()}", (*managers, *workers)) as cluster:
        swarm = Swarm(cluster, managers)
        cluster.start()
        try:
            cluster.form(managers, workers)
            import_image(cluster[HOME])
            swarm.create("chat", CHAT, 1, f"--constraint=node.hostname=={HOME}")
            swarm.create("shop", SHOP, 2)
            yield swarm
        except Exception as error:
            error.add_note("\n".join([*swarm.log[-12:], f"all logs: {swarm.save_logs()}"]))
            raise
