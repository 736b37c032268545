"""What tasks can tell a router, and from where they get its requests, on real hosts."""

import os
from ipaddress import ip_address, ip_network

import pytest

from integration.support.cluster import lab
from integration.support.host import wait_for
from integration.support.links import inside, run

pytestmark = pytest.mark.exhaustive

ECHO = r"""#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n%s %s' "$HTTP_X_REAL_IP" "$REMOTE_ADDR"
"""
MAIN = """mkdir -p /site/cgi-bin; cd /site; echo "$ECHO" >cgi-bin/index.cgi; chmod +x cgi-bin/*
trap exit TERM; busybox httpd -f -p 0.0.0.0:80 & wait"""
FORGED, EVERYONE = "192.0.2.7", "0.0.0.0/0,::/0"
SECOND, IPV6 = "198.51.100.{}", "2001:db8:7::{}"
"""Further addresses of the hosts, which the swarm does not use."""


@pytest.fixture(scope="module")
def cluster():
    with lab(f"swarmd-c{os.getpid()}", ("m1", "w1")) as made:
        for number, host in enumerate(made.hosts.values(), 1):
            host.inside("ip", "addr", "add", f"{SECOND.format(number)}/24", "dev", "eth0")
            host.inside("ip", "addr", "add", f"{IPV6.format(number)}/64", "dev", "eth0", "nodad")
        made.start()
        made.form(("m1",))
        home = made["m1"]
        for host in made.hosts.values():
            host.import_hello("1")
        home.ctl("network", "rm", "--force", "ingress")
        home.ctl("network", "create", "-d=overlay", "--ingress", "--subnet=10.77.0.0/24", "ingress")
        home.ctl("network", "create", "-d=overlay", "shared")
        service(home, "echo", "m1", "--route=echo.test:80")
        yield made


def service(home, name, node, *flags):
    """Returns the command that enters the network namespace of its task."""
    home.ctl(
        "service", "create", f"--name={name}", f"--constraint=node.hostname=={node}", "--update-monitor=1ms",
        "--network=shared", f"--env=ECHO={ECHO}", "--entrypoint=sh", *flags, "hello:1", "-c", MAIN,
    )  # fmt: skip
    (task,) = home.running(name)
    return entering(task["Status"]["ContainerStatus"]["PID"])


def entering(pid):
    return "nsenter", f"--net=/proc/{pid}/ns/net"


def container(host, network):
    host.ctl("network", "create", "--ipv6", network)
    host.ctl("container", "run", "-d", f"--name={network}", f"--network={network}", "hello:1")
    return entering(host.engine.get(f"/containers/{network}/json")["State"]["Pid"])


def seen(enter, router, *flags, named=FORGED):
    """The client and the peer that the task sees; nothing if the request fails."""
    url = f"https://[{router}]/" if ":" in router else f"https://{router}/"
    headers = ("-HHost: echo.test", f"-HX-Forwarded-For:{named}")
    return run(*enter, "curl", "-fsk", "-m5", *headers, *flags, url, check=False).stdout.split()


def test_no_task_passes_for_a_proxy_or_for_a_router(cluster):
    home, worker, outside = cluster["m1"], cluster["w1"], inside(cluster.switch.namespace)
    home.ctl("swarm", "update", f"--route-trusted-proxy-add={EVERYONE}")
    wait_for("the setting", lambda: seen(outside, home.address)[:1] == [FORGED])
    proxies = [pid for pid, line in home.processes() if "haproxy" in line]

    cluster.join("w1", home.engine.get("/swarm")["JoinTokens"]["Worker"], home)
    near, far = service(home, "near", "m1", "-p8080:80"), service(home, "far", "w1")
    plain, far6 = container(home, "plain"), container(worker, "far6")
    home.ctl("container", "run", "-d", "--name=bare", "hello:1")  # where a task without networks is
    bare = entering(home.engine.get("/containers/bare/json")["State"]["Pid"])
    default_bridge = home.engine.get("/networks/bridge")["IPAM"]["Config"][0]["Subnet"]
    gateway = run(*near, "ip", "route", "show", "default").stdout.split()[2]
    bridge = ip_network(f"{gateway}/16", strict=False)
    assert {pid for pid, line in home.processes() if "haproxy" in line} <= {*proxies}, "no reload"

    def address_of(enter, router, *flags):
        assert seen(enter, router, *flags)[0] == "0.0.0.0"
        return seen(enter, router, *flags, named="")[0]

    def no_task_is_believed():
        for router in (home.address, SECOND.format(1), gateway):
            assert ip_address(address_of(near, router)) in bridge
        assert ip_address(address_of(bare, home.address)) in ip_network(default_bridge)
        assert address_of(far, home.address) == worker.address
        assert address_of(far, SECOND.format(1)) == SECOND.format(2)
        assert address_of(far6, IPV6.format(1)) == IPV6.format(2)

    no_task_is_believed()
    # No task can join its network, so a container there may be a proxy.
    assert [seen(plain, one)[0] for one in (home.address, IPV6.format(1))] == [FORGED] * 2
    own_gateway = run(*plain, "ip", "route", "show", "default").stdout.split()[2]
    as_host = address_of(inside(home.name), home.address, "--interface", own_gateway)
    assert as_host in (own_gateway, home.address)

    subnet = ip_network(home.ctl("route", "settings", "--format={{.RouterSubnet}}").stdout.strip())
    wait_for("the second router", lambda: seen(outside, worker.address))
    routers = {seen(outside, host.address)[1] for host in (home, worker)}
    assert [ip_address(one) in subnet for one in routers] == [True, True]
    assert [seen(near, one, "-m1") for one in routers] == [[], []], "not through ingress"
    (task,) = home.running("echo")
    own = {
        one["Network"]["Spec"]["Name"]: one["Addresses"][0] for one in task["NetworksAttachments"]
    }
    borrowed = str(subnet[99])
    run(*near, "ip", "addr", "add", borrowed, "dev", "lo")

    def peer_at(network, *flags):
        url = f"http://{own[network].partition('/')[0]}/"
        return run(*near, "curl", "-s", "-m1", *flags, url, check=False).stdout.strip()

    assert ip_address(peer_at("shared")) not in subnet
    assert peer_at("ingress") == ""
    assert [peer_at(one, "--interface", borrowed) for one in own] == ["", ""]

    home.ctl("swarm", "update", f"--route-proxy-protocol-add={EVERYONE}")
    wait_for("the setting", lambda: seen(outside, home.address, "--haproxy-protocol"))
    no_task_is_believed()
    for enter, router in ((near, gateway), (far, home.address), (far6, IPV6.format(1))):
        assert seen(enter, router, "--haproxy-protocol") == []

    assert "WARNING" not in home.ctl("service", "update", "--route-add=b.test:80", "echo").stderr

    advice = f"swarm update --route-trusted-proxy-add {worker.address}/32"
    wait_for("the note", lambda: advice in home.ctl("status").stderr)
    done = home.ctl("swarm", "update", f"--route-trusted-proxy-add={worker.address}")
    assert "cannot tell a proxy on node w1 from the tasks there" in done.stderr
    wait_for("a proxy on a node", lambda: seen(inside(worker.name), home.address)[:1] == [FORGED])
