"""Debian's Pebble as the ACME CA of a lab. It resolves names through ``serve_names`` or ``name_servers``."""

import contextlib
import json
import os
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path

from cli.lab.links import Switch
from integration.support.cluster import Cluster
from integration.support.host import Host, wait_for
from integration.support.links import inside, run
from integration.support.resolvers import (
    CA_NAME,
    CA_RESOLVER_PORT,
    capture_queries,
    machine_resolver,
)
from tests.support.web_certificates import WebAuthority

NAME, PORT, MANAGEMENT_PORT, DNS_PORT = CA_NAME, 14000, 15000, CA_RESOLVER_PORT
_VARIABLES = {"PEBBLE_VA_NOSLEEP": "1", "PEBBLE_WFE_NONCEREJECT": "20", "PEBBLE_AUTHZREUSE": "0"}
EAB_KEY_ID, EAB_HMAC = "kid-1", "c2VjcmV0LWhtYWMta2V5LW9mLXRoZS1sYWItMzItYnl0ZXM"


class Pebble:
    """It runs in the namespace of the lab's switch, and rejects a fifth of all nonces."""

    directory_url = f"https://{NAME}:{PORT}/dir"

    def __init__(self, switch: Switch, directory: Path, stack: contextlib.ExitStack) -> None:
        self._switch, self._directory, self._stack = switch, directory, stack
        self._log = directory / "pebble.log"
        self._authority = WebAuthority(directory)
        self.ca_file = self._authority.file
        """For ``--acme-ca``."""
        self._process: subprocess.Popen[bytes] | None = None

    def serve_names(self, address: str, hosts: Iterable[Host]) -> None:
        """Leads every name to this address. A lab with ``name_servers`` does not call it."""
        server = machine_resolver()
        listen = f"[{server}]:53" if server.version == 6 else f"{server}:53"
        for host in hosts:
            capture_queries(host.name)
            self._serve_dns(host.name, listen, address)
        self._serve_dns(self._switch.namespace, f"127.0.0.1:{DNS_PORT}", address)

    def start(self, lifetime_seconds: int) -> str:
        """Starts it, in place of an earlier one, and returns its new root certificate."""
        if self._process is not None:
            _end(self._process)
        certificate, key = self._authority.issue(NAME)
        config = {
            "listenAddress": f"{self._switch.address}:{PORT}",
            "managementListenAddress": f"127.0.0.1:{MANAGEMENT_PORT}",
            "certificate": str(certificate),
            "privateKey": str(key),
            "httpPort": 80,
            "tlsPort": 443,
            "certificateValidityPeriod": lifetime_seconds,
            "externalAccountBindingRequired": True,
            "externalAccountMACKeys": {EAB_KEY_ID: EAB_HMAC},
        }
        (file := self._directory / "pebble.json").write_text(json.dumps({"pebble": config}))
        self._process = self._run(
            self._switch.namespace, "pebble", "-config", str(file), "-dnsserver", f"127.0.0.1:{DNS_PORT}"
        )  # fmt: skip
        url = f"https://127.0.0.1:{MANAGEMENT_PORT}/roots/0"
        return wait_for("Pebble", lambda: _curl(self._switch.namespace, "-k", url).stdout)

    def flags(self) -> list[str]:
        """Those of ``swarm update`` that turn ACME on with this CA."""
        (hmac := self._directory / "eab-hmac").write_text(EAB_HMAC)
        return [
            "--acme-email=ops@shop.test", f"--acme-directory={self.directory_url}", f"--acme-ca={self.ca_file}",
            f"--acme-eab-kid={EAB_KEY_ID}", f"--acme-eab-hmac-file={hmac}",
        ]  # fmt: skip

    def orders(self) -> int:
        """How many all of its runs have accepted."""
        return self._log.read_text().count("Added order")

    def validations(self) -> int:
        """How many challenges it has been asked to validate."""
        return self._log.read_text().count("Pulled a task from the Tasks queue")

    def _serve_dns(self, namespace: str, listen: str, address: str) -> None:
        self._run(
            namespace, "pebble-challtestsrv", "-dns01", listen, "-management", "127.0.0.1:8055",
            "-defaultIPv4", address, "-defaultIPv6", "", "-http01", "", "-https01", "", "-tlsalpn01", "",
        )  # fmt: skip
        record = json.dumps({"host": NAME, "addresses": [self._switch.address]})
        url = "http://127.0.0.1:8055/add-a"
        wait_for("the DNS server", lambda: _curl(namespace, "-d", record, url).returncode == 0)

    def _run(self, namespace: str, *command: str) -> subprocess.Popen[bytes]:
        with self._log.open("ab") as log:
            variables = _VARIABLES | {"PATH": os.environ["PATH"]}
            process = subprocess.Popen(
                [*inside(namespace), *command], stdout=log, stderr=log, env=variables
            )
        self._stack.callback(_end, process)
        return process


def _curl(namespace: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    return run(
        *inside(namespace), "curl", "-fs", "--noproxy", "*", "-m", "5", *arguments, check=False
    )


def _end(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.wait()


@contextlib.contextmanager
def pebble(cluster: Cluster) -> Iterator[Pebble]:
    """Ends its processes with the context."""
    with contextlib.ExitStack() as stack:
        yield Pebble(cluster.switch, cluster.directory, stack)
