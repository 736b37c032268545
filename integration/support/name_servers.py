"""A lab's own DNS, with a private root: Debian's Knot, PowerDNS and Unbound.

    with lab(…) as cluster, name_servers(cluster.switch, cluster.directory, cluster.hosts.values()) as servers:
        servers.add("www.example.com", "A", "192.0.2.1")
        m1.ctl("secret", "create", "dns", "-", text=servers.secret("ddns"))

| server | zones | a provider writes |
|---|---|---|
| root (Knot) | the root, with ``ca.test``; ``elsewhere.test`` | nothing |
| primary and secondary (Knot) | ``example.com``, ``example.net`` | by RFC 2136; its key may not transfer zones |
| PowerDNS | ``example.org`` | through its API |

They run in the namespace of the switch. Each host has a caching Unbound.
That of the clients and of Pebble caches nothing. ``lab_dns.py`` runs all this beside ``swarmctl lab``.
"""

import contextlib
import ipaddress
import json
import re
import shutil
import socket
import sqlite3
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

import dns.message
import dns.query
import dns.rcode
import dns.update

from cli.lab.host import Host
from cli.lab.links import BRIDGE, Switch
from integration.support.encrypted_hosts import in_namespace
from integration.support.host import wait_for
from integration.support.links import inside, run
from integration.support.resolvers import (
    CA_NAME,
    CA_RESOLVER_PORT,
    capture_queries,
    machine_resolver,
)

KNOT_ZONE, SECOND_KNOT_ZONE = "example.com", "example.net"
POWERDNS_ZONE, FOREIGN_ZONE = "example.org", "elsewhere.test"
TSIG_SECRET = "dHNpZy1zZWNyZXQtb2YtdGhlLWxhYi0zMi1ieXRlcyEh"
API_KEY, API_PORT = "api-key-of-the-lab-7f3a9c", 8081
TTL_SECONDS = 60
"""Also that of negative answers."""
ANSWER_SECONDS = 10.0


class Entry(NamedTuple):
    """A record. Its value is as in a zone file: a TXT value has quotes, and a CNAME's a final dot."""

    name: str
    type: str
    value: str
    ttl: int = TTL_SECONDS


class NameServers:
    """The attributes ``root``, ``primary``, ``secondary`` and ``powerdns`` are addresses."""

    def __init__(self, switch: Switch, directory: Path, stack: contextlib.ExitStack) -> None:
        self._switch, self._directory, self._stack = switch, directory / "dns", stack
        last = ipaddress.IPv4Address(switch.address)
        self.root, self.primary, self.secondary, self.powerdns = (
            str(last - number) for number in (4, 3, 2, 1)
        )
        self._servers = {
            KNOT_ZONE: (self.primary, self.secondary),
            SECOND_KNOT_ZONE: (self.primary, self.secondary),
            POWERDNS_ZONE: (self.powerdns,),
            FOREIGN_ZONE: (self.root,),
        }

    def secret(self, provider: str) -> str:
        """The content of the secret for ``--dns-provider ddns`` or ``powerdns``."""
        options = {
            "ddns": {"auth_token": f"hmac-sha256:swarmd:{TSIG_SECRET}", "ddns_server": self.primary},
            "powerdns": {"auth_token": API_KEY, "pdns_server": f"http://{self.powerdns}:{API_PORT}"},
        }  # fmt: skip
        return "".join(f"{name}={value}\n" for name, value in options[provider].items())

    # ---------------------------------------------------------------------------------- records

    def dump(self, zone: str, server: str = "") -> set[Entry]:
        """All records but the SOA, by a zone transfer from this server or the zone's primary."""
        entries: list[Entry] = []
        with self._connect(server or self._servers[zone][0]) as connection:
            dns.query.send_tcp(connection, dns.message.make_query(zone, "AXFR"))
            while sum(entry.type == "SOA" for entry in entries) < 2:
                response, _ = dns.query.receive_tcp(connection, one_rr_per_rrset=True)
                _check(response)
                entries += _entries(response)
        return {entry for entry in entries if entry.type != "SOA"}

    def values(self, name: str, kind: str, server: str = "") -> set[str]:
        """What this server, or the primary of the name's zone, answers now."""
        query = dns.message.make_query(name, kind)
        response = self._ask(server or self._servers[self._zone_of(name)][0], query)
        return {entry.value for entry in _entries(response) if entry.type == kind}

    def add(self, name: str, kind: str, value: str, ttl: int = TTL_SECONDS) -> None:
        """Adds a record, as the zone's owner would."""
        update = dns.update.UpdateMessage(zone := self._zone_of(name))
        update.add(f"{name}.", ttl, kind, value)
        _check(self._ask(self._servers[zone][0], update))

    def remove(self, name: str, kind: str, value: str) -> None:
        update = dns.update.UpdateMessage(zone := self._zone_of(name))
        update.delete(f"{name}.", kind, value)
        _check(self._ask(self._servers[zone][0], update))

    def hold_secondary(self) -> None:
        """It keeps answering, but transfers no changes."""
        self._control_secondary("--blocking", "zone-freeze")

    def release_secondary(self) -> None:
        self._control_secondary("--blocking", "zone-thaw")
        self._control_secondary("--blocking", "zone-refresh")

    def secondary_txt_queries(self) -> int:
        counters = self._control_secondary("stats", "mod-stats.query-type")
        return sum(map(int, re.findall(r"\[TXT\] = (\d+)", counters)))

    def _control_secondary(self, *words: str) -> str:
        return run("knotc", "--socket", self._directory / "secondary/knot.sock", *words).stdout

    def _zone_of(self, name: str) -> str:
        [zone] = (zone for zone in self._servers if f".{name}".endswith(f".{zone}"))
        return zone

    def _ask(self, server: str, message: dns.message.Message) -> dns.message.Message:
        with self._connect(server) as connection:
            dns.query.send_tcp(connection, message)
            return dns.query.receive_tcp(connection)[0]

    @contextlib.contextmanager
    def _connect(self, server: str) -> Iterator[socket.socket]:
        with in_namespace(Path("/run/netns", self._switch.namespace)) as connection:
            connection.settimeout(ANSWER_SECONDS)
            connection.bind((self._switch.address, 0))
            connection.connect((server, 53))
            yield connection

    # ---------------------------------------------------------------------------------- servers

    def start(self) -> None:
        """Starts the authoritative servers and the switch's resolver, and waits until all zones are served."""
        self._directory.mkdir(exist_ok=True)
        for address in (self.root, self.primary, self.secondary, self.powerdns):
            run("ip", "-n", self._switch.namespace, "addr", "replace", address, "dev", BRIDGE)
        own = (KNOT_ZONE, SECOND_KNOT_ZONE)
        self._start_knot("root", self.root, (".", FOREIGN_ZONE), "acl: owner")
        self._start_knot("primary", self.primary, own, "acl: [owner, swarmd]", "notify: secondary")
        self._start_powerdns()
        self._wait_for_zone(SECOND_KNOT_ZONE, self.primary)
        self._start_knot("secondary", self.secondary, own, "acl: owner", "master: primary")
        for zone, servers in self._servers.items():
            for server in servers:
                self._wait_for_zone(zone, server)
        self._start_unbound(
            self._switch.namespace,
            f"interface: 127.0.0.1@{CA_RESOLVER_PORT}", "cache-max-ttl: 0", "cache-max-negative-ttl: 0",
        )  # fmt: skip

    def serve(self, host: Host) -> None:
        """Starts a host's resolver. A power cut ends it: call this again before the host's swarmd starts."""
        host.make()
        self._start_unbound(host.name)

    def _wait_for_zone(self, zone: str, server: str) -> None:
        def is_served() -> bool:
            with contextlib.suppress(ConnectionRefusedError):
                return bool(self.values(zone, "SOA", server))
            return False

        wait_for(f"{zone} at {server} (logs: {self._directory})", is_served)

    def _delegation(self, zone: str) -> Iterator[str]:
        for number, address in enumerate(self._servers[zone], 1):
            yield f"{zone}. {TTL_SECONDS} NS ns{number}.{zone}."
            yield f"ns{number}.{zone}. {TTL_SECONDS} A {address}"

    def _zone_file(self, zone: str) -> str:
        timers = f"1 3600 1 86400 {TTL_SECONDS}"
        if zone != ".":
            soa = f"{zone}. {TTL_SECONDS} SOA ns1.{zone}. admin.{zone}. {timers}"
            return "\n".join([soa, *self._delegation(zone), ""])
        lines = [f"$TTL {TTL_SECONDS}", f". SOA root.test. admin.test. {timers}", ". NS root.test."]
        lines += [f"root.test. A {self.root}", f"{CA_NAME}. A {self._switch.address}"]
        lines += [line for child in self._servers for line in self._delegation(child)]
        return "\n".join([*lines, ""])

    def _start_knot(self, role: str, address: str, zones: Iterable[str], *settings: str) -> None:
        (directory := self._directory / role).mkdir()
        lines = [
            "server:", f"  rundir: {directory}", f"  listen: {address}@53",
            "  udp-workers: 1", "  tcp-workers: 1", "  background-workers: 1",
            "log:", "  - target: stderr", "    any: info",
            "database:", f"  storage: {directory}",
            "key:", "  - id: swarmd", "    algorithm: hmac-sha256", f"    secret: {TSIG_SECRET}",
            "remote:",
            "  - id: primary", f"    address: {self.primary}", f"    via: {self._switch.address}",
            "  - id: secondary", f"    address: {self.secondary}", f"    via: {self.primary}",
            "acl:",
            "  - id: owner", f"    address: [{self._switch.address}, {self.primary}]",
            "    action: [transfer, update, notify]",
            "  - id: swarmd", "    key: swarmd", "    action: update",
            "mod-stats:", "  - id: types", "    query-type: on",
            "template:", "  - id: default", f"    storage: {directory}", "    global-module: mod-stats/types",
            *(f"    {one}" for one in settings),
            "zone:",
        ]  # fmt: skip
        for number, zone in enumerate(zones):
            lines += [f"  - domain: {zone}", f"    file: {number}.zone"]
            if role != "secondary":
                (directory / f"{number}.zone").write_text(self._zone_file(zone))
        (config := directory / "knot.conf").write_text("\n".join([*lines, ""]))
        self._run(self._switch.namespace, role, "knotd", "--config", str(config))

    def _start_powerdns(self) -> None:
        (directory := self._directory / "powerdns").mkdir()
        # test.sh extracts the backend to the server's directory, unless its package is installed.
        beside = Path(shutil.which("pdns_server") or "pdns_server").resolve().parent
        is_extracted = (beside / "schema.sqlite3.sql").exists()
        schemas = beside if is_extracted else Path("/usr/share/pdns-backend-sqlite3/schema")
        with contextlib.closing(sqlite3.connect(directory / "zones.db")) as database:
            database.execute("PRAGMA synchronous = OFF")
            database.executescript((schemas / "schema.sqlite3.sql").read_text())
        self._run(
            self._switch.namespace, "powerdns", "pdns_server", "--no-config", f"--socket-dir={directory}",
            *([f"--module-dir={beside}"] if is_extracted else []),
            "--launch=gsqlite3", f"--gsqlite3-database={directory}/zones.db",
            f"--local-address={self.powerdns}", "--security-poll-suffix=", "--disable-syslog",
            "--dnsupdate", f"--allow-dnsupdate-from={self._switch.address}",
            f"--allow-axfr-ips={self._switch.address}", "--distributor-threads=1",
            "--api", f"--api-key={API_KEY}", f"--webserver-address={self.powerdns}",
            f"--webserver-port={API_PORT}", "--webserver-allow-from=0.0.0.0/0",
        )  # fmt: skip
        zone = {"name": f"{POWERDNS_ZONE}.", "kind": "Native", "zone": self._zone_file(POWERDNS_ZONE)}  # fmt: skip
        create = (
            *inside(self._switch.namespace), "curl", "-fs", "--noproxy", "*", "-m", "10", "--json", json.dumps(zone),
            "-H", f"X-API-Key: {API_KEY}", f"http://{self.powerdns}:{API_PORT}/api/v1/servers/localhost/zones",
        )  # fmt: skip
        wait_for("the API of PowerDNS", lambda: run(*create, check=False).returncode == 0)

    def _start_unbound(self, namespace: str, *settings: str) -> None:
        capture_queries(namespace)
        (hints := self._directory / f"{namespace}.hints").write_text(
            f". 3600 NS root.test.\nroot.test. 3600 A {self.root}\n"
        )
        lines = [
            "server:", f"interface: {machine_resolver()}", "access-control: 0.0.0.0/0 allow",
            "access-control: ::/0 allow", f'root-hints: "{hints}"', 'local-zone: "test." nodefault',
            'module-config: "iterator"', 'username: ""', 'chroot: ""', 'pidfile: ""', 'directory: ""',
            "use-syslog: no", "verbosity: 1", *settings,
        ]  # fmt: skip
        (config := self._directory / f"{namespace}.conf").write_text("\n".join([*lines, ""]))
        log = self._run(namespace, namespace, "unbound", "-d", "-c", str(config))
        wait_for(f"Unbound (log: {log})", lambda: "start of service" in log.read_text())

    def _run(self, namespace: str, name: str, *command: str) -> Path:
        with (path := self._directory / f"{name}.log").open("wb") as log:
            process = subprocess.Popen([*inside(namespace), *command], stdout=log, stderr=log)
        self._stack.callback(process.wait)
        self._stack.callback(process.kill)
        return path


def _entries(response: dns.message.Message) -> list[Entry]:
    return [
        Entry(str(rrset.name).rstrip("."), rrset.rdtype.name, str(data), rrset.ttl)
        for rrset in response.answer
        for data in rrset
    ]


def _check(response: dns.message.Message) -> None:
    assert response.rcode() == dns.rcode.NOERROR, response


@contextlib.contextmanager
def name_servers(switch: Switch, directory: Path, hosts: Iterable[Host]) -> Iterator[NameServers]:
    """Ends its processes with the context."""
    with contextlib.ExitStack() as stack:
        servers = NameServers(switch, directory, stack)
        servers.start()
        for host in hosts:
            servers.serve(host)
        yield servers
