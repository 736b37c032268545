"""A lab swarm with its own name servers and CA, as its clients and the name servers see it."""

import contextlib
import http.client
import itertools
import os
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

from integration.support.cluster import Cluster, lab
from integration.support.host import Host, wait_for
from integration.support.links import inside, run
from integration.support.name_servers import NameServers, name_servers
from integration.support.pebble import Pebble, pebble
from integration.support.routes.application import IMAGE, import_image
from integration.support.routes.clients import Connection

DAY_SECONDS: Final = 24 * 3600
_CLOSED: Final = """
table bridge closed {
    chain from { type filter hook prerouting priority 0; tcp dport PORT drop; }
    chain to { type filter hook postrouting priority 0; tcp dport PORT drop; }
}
"""


class DnsSwarm:
    """``roots`` are those of the CA that clients trust."""

    def __init__(
        self, cluster: Cluster, managers: Sequence[str], servers: NameServers, ca: Pebble
    ) -> None:
        self.cluster, self.managers, self.servers, self.ca = cluster, managers, servers, ca
        self.roots = ""
        self._numbers = itertools.count(1)

    @property
    def manager(self) -> Host:
        """One that runs."""
        return next(self.cluster[name] for name in self.managers if name in self.cluster.running)

    def ctl(self, *words: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        return self.manager.ctl(*words, check=check)

    def use_acme(self) -> None:
        self.roots = self.ca.start(DAY_SECONDS)
        self.ctl("swarm", "update", *self.ca.flags())

    def use_provider(self, provider: str, options: str = "") -> None:
        secret = f"dns-{next(self._numbers)}"
        self.manager.ctl("secret", "create", secret, "-", text=options or self.servers.secret(provider))  # fmt: skip
        self.ctl("swarm", "update", "--dns-provider", provider, "--dns-secret", secret)

    def use_records(self) -> None:
        """The lab's addresses are private, so each node needs the label."""
        for name, host in self.cluster.hosts.items():
            self.ctl("node", "update", "--label-add", f"swarmd.public-address={host.address}", name)
        self.ctl("swarm", "update", "--dns-records", "--yes")

    def create(self, name: str, *hosts: str) -> None:
        """A service that answers with its name."""
        self.ctl(
            "service", "create", "--detach", f"--name={name}", f"--env=SERVICE={name}", "--env=BUILD=1",
            "--env=PORT=80", "--stop-signal=KILL", *(f"--route={host}:80" for host in hosts), IMAGE,
        )  # fmt: skip

    def fetch(self, host: Host, name: str) -> tuple[str, str]:
        """The service that answers and the serial number of the verified certificate; or "" and the failure."""
        try:
            with contextlib.closing(
                Connection(Path("/run/netns", host.client), host.address, name, self.roots)
            ) as connection:
                serial = connection.sock.getpeercert()["serialNumber"]
                answer = connection.ask(name)
        except (OSError, http.client.HTTPException) as error:
            return "", repr(error)
        return (answer.service, serial) if answer.status == 200 else ("", repr(answer))

    def served(self, name: str, service: str, seconds: float = 90) -> str:
        """Waits until the service answers on all running nodes with one certificate, and returns its serial number."""
        seen: set[tuple[str, str]] = set()

        def agreed() -> str:
            seen.clear()
            seen.update(self.fetch(host, name) for host in self.cluster.running.values())
            (answered, serial), *others = seen
            return serial if answered == service and not others else ""

        try:
            return wait_for(f"{service} at {name}", agreed, seconds=seconds)
        except AssertionError as error:
            error.add_note(f"{seen}\n{self.ctl('route', 'ls', check=False).stdout}{self.status()}")
            raise

    def status(self) -> str:
        return self.ctl("status", check=False).stdout

    def wait_for_addresses(self, name: str, nodes: Iterable[str], seconds: float = 60) -> None:
        """Until the name's A records at its primary are those of these nodes. They must never be empty again."""
        wanted, history = {self.cluster[node].address for node in nodes}, []

        def look() -> bool:
            history.append(self.servers.values(name, "A"))
            assert history[-1] or not any(history), f"{name} has lost all its addresses"
            return history[-1] == wanted

        try:
            wait_for(f"{name} at {sorted(wanted)}", look, seconds=seconds)
        except AssertionError as error:
            error.add_note(f"{history[-1]}\n{self.ctl('route', 'dns', check=False).stdout}")
            raise

    def boot(self, name: str) -> None:
        """After a power cut."""
        self.servers.serve(self.cluster[name])
        self.cluster.start(name)
        self.wait_for_nodes()

    def wait_for_nodes(self) -> None:
        names = set(self.cluster.hosts)
        wait_for("all nodes to be ready", lambda: self.cluster.ready(self.manager) == names)

    @contextlib.contextmanager
    def port_closed(self, port: int) -> Iterator[None]:
        """The switch drops TCP packets to it."""
        nft = (*inside(self.cluster.switch.namespace), "nft")
        run(*nft, "-f", "-", input=_CLOSED.replace("PORT", str(port)))
        try:
            yield
        finally:
            run(*nft, "delete", "table", "bridge", "closed")


@contextlib.contextmanager
def dns_swarm(
    managers: Sequence[str], workers: Sequence[str], *, logs_imports: bool = False
) -> Iterator[DnsSwarm]:
    """Without ACME and without a provider. With ``logs_imports``, the daemons run under ``python -v``."""
    with (
        lab(f"swarmd-d{os.getpid()}", (*managers, *workers)) as cluster,
        name_servers(cluster.switch, cluster.directory, cluster.hosts.values()) as servers,
        pebble(cluster) as ca,
    ):
        for host in cluster.hosts.values():
            host.program = ("-v", *host.program) if logs_imports else host.program
        cluster.start()
        cluster.form(managers, workers)
        import_image(cluster[managers[0]])
        yield DnsSwarm(cluster, managers, servers, ca)
