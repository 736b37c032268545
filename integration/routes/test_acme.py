"""A certificate from Pebble: one order for three nodes, a renewal by another leader, and a restore."""

import contextlib
import http.client
import os
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path

from integration.support.cluster import Cluster, lab
from integration.support.encrypted_hosts import in_namespace
from integration.support.host import Host, wait_for
from integration.support.pebble import EAB_HMAC, EAB_KEY_ID, Pebble, pebble

NAMES = ("m1", "m2", "m3")
SITE = "shop.test"
FIRST_LIFETIME_SECONDS = 60
"""It is renewed after 40 seconds."""


def fetch(host: Host, trust: ssl.SSLContext) -> tuple[int, str]:
    """The status of a request on a new connection, and the serial number of the verified certificate."""
    with in_namespace(Path("/run/netns", host.client)) as plain:
        plain.settimeout(30)
        plain.connect((host.address, 443))
        with trust.wrap_socket(plain, server_hostname=SITE) as secure:
            serial = secure.getpeercert()["serialNumber"]
            secure.sendall(f"GET / HTTP/1.1\r\nHost: {SITE}\r\n\r\n".encode())
            with http.client.HTTPResponse(secure) as response:
                response.begin()
                response.read()
                return response.status, serial


def attempt(host: Host, trust: ssl.SSLContext) -> tuple[int, str]:
    try:
        return fetch(host, trust)
    except (OSError, http.client.HTTPException) as error:
        return 0, repr(error)


def served_by_all(cluster: Cluster, *roots: str) -> str:
    """Waits until all nodes respond with one certificate under these roots."""
    trust = ssl.create_default_context(cadata="".join(roots))

    def agreed() -> str:
        (status, serial), *others = {attempt(host, trust) for host in cluster.hosts.values()}
        return serial if status == 200 and not others else ""

    return wait_for("one certificate on all nodes", agreed, seconds=2 * FIRST_LIFETIME_SECONDS)


@contextlib.contextmanager
def requests(cluster: Cluster, trust: ssl.SSLContext) -> Iterator[list[tuple[int, str]]]:
    results, done = [], threading.Event()

    def send() -> None:
        while not done.wait(0.2):
            results.extend(attempt(host, trust) for host in cluster.hosts.values())

    thread = threading.Thread(target=send)
    thread.start()
    try:
        yield results
    finally:
        done.set()
        thread.join()


def test_one_order_serves_all_nodes_through_a_leader_change_and_a_restore() -> None:
    with lab(f"swarmd-a{os.getpid()}", NAMES) as cluster, pebble(cluster) as ca:
        m1 = cluster["m1"]
        ca.serve_names(cluster["m3"].address)
        root = ca.start(FIRST_LIFETIME_SECONDS)
        cluster.start()
        cluster.form(NAMES)
        cluster["m3"].import_hello("1")
        m1.ctl(
            "service", "create", "--name", "shop", "--label", f"swarmd.route={SITE}:80", "--quiet",
            "--constraint", "node.hostname==m3", "hello:1",
        )  # fmt: skip
        served_by_all(cluster, m1.ctl("route", "ca").stdout)

        m1.ctl(
            "swarm", "update", "--acme-email", "ops@shop.test", "--acme-directory", ca.directory_url,
            "--acme-ca", ca.ca_file, "--acme-eab-kid", EAB_KEY_ID, "--acme-eab-hmac-file", "-", text=EAB_HMAC,
        )  # fmt: skip
        first = served_by_all(cluster, root)
        assert ca.orders() == 1
        listed = m1.ctl("route", "ls").stdout.splitlines()[1].split()
        assert listed[:5] == [SITE, "/", "shop:80", "1", "acme"]

        new_root, renewed = renew_by_another_leader(cluster, ca, root)
        assert (renewed != first, ca.orders()) == (True, 2)
        seen = m1.ctl("audit").stdout + "".join(one.log.read_text() for one in cluster.hosts.values())
        assert "route-settings update" in seen
        assert (EAB_HMAC in seen, "PRIVATE KEY" in seen) == (False, False)

        restore(cluster, ssl.create_default_context(cadata=new_root), renewed)
        assert ca.orders() == 2


def renew_by_another_leader(cluster: Cluster, ca: Pebble, root: str) -> tuple[str, str]:
    new_root, leader = ca.start(24 * 3600), cluster.leader()
    with requests(cluster, ssl.create_default_context(cadata=root + new_root)) as results:
        cluster.kill(leader)
        others = [name for name in NAMES if name != leader]
        wait_for("another leader", lambda: cluster.leader(others) != leader)
        cluster.start(leader)
        renewed = served_by_all(cluster, new_root)
        wait_for("requests with it", lambda: (200, renewed) in results)
    assert [result for result in results if result[0] != 200] == []
    return new_root, renewed


def restore(cluster: Cluster, trust: ssl.SSLContext, serial: str) -> None:
    m1, file = cluster["m1"], cluster.directory / "swarm.snapshot"
    m1.ctl("swarm", "snapshot", "save", file)
    for name in NAMES[1:]:
        cluster.power_cut(name)
    m1.ctl("swarm", "leave", "--force")
    wait_for("the router to stop", lambda: attempt(m1, trust)[0] == 0)
    m1.ctl("swarm", "snapshot", "restore", "--advertise-addr", m1.address, file)
    wait_for("the restored certificate", lambda: attempt(m1, trust)[1] == serial)
    [route] = m1.engine.get("/swarmd/routes")
    assert (route["ACME"]["Error"], route["Certificate"]["Source"]) == ("", "acme")
