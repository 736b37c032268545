"""Networks from the real docker CLI: the node's own, and the cluster's beside them, in one list."""

import itertools
import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from common.network.driver_options import VNI_OPTION
from integration.conftest import lone_host
from integration.support.host import CLIENT_ADDRESS, Host, wait_for

pytestmark = pytest.mark.skipif(
    shutil.which("docker") is None, reason="the docker CLI is not installed here"
)
SUBNET, SUBNET6 = "10.77.0.0/24", "fd77::/64"
ADDRESS, MAC = "10.77.0.9", "02:42:0a:4d:00:09"


def init(host: Host) -> None:
    host.init()
    listed = ("network", "ls", "--format", "{{.Name}}")
    wait_for("ingress", lambda: "ingress" in host.docker(*listed).stdout.split())


@pytest.fixture(scope="module")
def node() -> Iterator[Host]:
    """A manager with one image and a network of its own."""
    with lone_host() as host:
        init(host)
        host.docker(
            "network", "create", "--subnet", SUBNET, "--ipv6", "--subnet", SUBNET6,
            "--label", "of=app", "app",
        )  # fmt: skip
        yield host
        host.ctl("swarm", "leave", "--force")


def inspected(node: Host, noun: str, name: str) -> dict[str, Any]:
    [found] = json.loads(node.docker(noun, "inspect", name).stdout)
    assert isinstance(found, dict)
    return found


def networks_of(node: Host, container: str) -> dict[str, Any]:
    found = inspected(node, "container", container)["NetworkSettings"]["Networks"]
    assert isinstance(found, dict)
    return found


def refused(said: subprocess.CompletedProcess[str]) -> str:
    assert said.returncode != 0, said.stdout
    return said.stderr


def until_served(node: Host, name: str, *command: str) -> None:
    """Waits until the page of hello comes to whoever asks for it by ``run`` or ``exec``: it takes its time to serve."""
    asked = (*command, "timeout", "10", "wget", "-q", "-O", "-", f"http://{name}/")
    wait_for(f"a page of {name}", lambda: "Hello" in node.docker(*asked, check=False).stdout)


def test_one_list_of_both(node: Host) -> None:
    node.docker("network", "create", "-d", "overlay", "listed")
    lines = node.docker("network", "ls", "--format", "{{.Name}} {{.Driver}} {{.Scope}}").stdout
    listed = dict(line.split(" ", 1) for line in lines.splitlines())
    assert listed["app"] == listed["bridge"] == "bridge local"
    assert (listed["host"], listed["none"]) == ("host local", "null local")
    assert listed["listed"] == listed["ingress"] == "overlay swarm"
    shown = inspected(node, "network", "app")
    for wanted in ("label=of=app", "name=^app$"):
        found = node.docker("network", "ls", "-q", "--filter", wanted, "--no-trunc").stdout
        assert found.split() == [shown["Id"]]
    assert [config["Subnet"] for config in shown["IPAM"]["Config"]] == [SUBNET, SUBNET6]
    assert inspected(node, "network", "ingress")["Ingress"] is True
    drivers = node.docker("info", "--format", "{{.Plugins.Network}}").stdout.strip()
    assert drivers == "[bridge host macvlan null overlay]"


def test_what_cannot_be_made_or_removed(node: Host) -> None:
    make = ("network", "create")
    node.docker(*make, "-d", "overlay", "taken")
    said = refused(node.docker(*make, "--subnet", SUBNET, "other", check=False))
    assert "Pool overlaps with other one on this address space" in said
    for driver, name in itertools.product(("bridge", "overlay"), ("app", "taken")):
        said = refused(node.docker(*make, "-d", driver, name, check=False))
        assert f"network with name {name} already exists" in said
    said = refused(node.docker("network", "rm", "bridge", check=False))
    assert "bridge is a pre-defined network and cannot be removed" in said
    assert "network no not found" in refused(node.docker("network", "rm", "no", check=False))


def test_addresses_aliases_and_several_networks(node: Host) -> None:
    node.docker("network", "create", "back")
    node.docker(
        "run", "-d", "--name", "web", "--network", f"name=app,ip={ADDRESS},alias=www,mac-address={MAC}",
        "--network", "back", "hello:1",
    )  # fmt: skip
    found = networks_of(node, "web")
    assert sorted(found) == ["app", "back"]
    app = found["app"]
    assert (app["IPAddress"], app["MacAddress"], app["Aliases"]) == (ADDRESS, MAC, ["www"])
    assert app["IPAMConfig"] == {"IPv4Address": ADDRESS}
    assert app["GlobalIPv6Address"].startswith("fd77::")
    on_it = inspected(node, "network", "app")["Containers"].values()
    assert [(one["Name"], one["IPv4Address"]) for one in on_it] == [("web", f"{ADDRESS}/24")]

    until_served(node, "www", "run", "--rm", "--network", "app", "hello:1")
    said = refused(node.docker("network", "rm", "app", check=False))
    assert "has active endpoints" in said
    node.docker("rm", "-f", "web")


def test_one_made_anew_with_the_mac_address_it_was_shown_with_shares_it_with_no_other(
    node: Host,
) -> None:
    def run(name: str, mac: str = "") -> str:
        network = f"name=small,mac-address={mac}" if mac else "small"
        node.docker("run", "-d", "--name", name, "--network", network, "hello:1")
        return str(networks_of(node, name)["small"]["MacAddress"])

    node.docker("network", "create", "--subnet", "10.78.0.0/29", "small")
    shown = run("small1")
    node.docker("rm", "-f", "small1")
    assert run("small1", shown) == shown
    names = [f"small{number}" for number in range(1, 6)]
    others = [run(name) for name in names[1:]]
    assert len({shown, *others}) == len(names)
    for name in names[1:]:  # one of them has the address that this MAC address followed from
        until_served(node, "small1", "exec", name)
    node.docker("rm", "-f", *names)
    node.docker("network", "rm", "small")


def test_connects_and_disconnects_what_runs(node: Host) -> None:
    node.docker("run", "-d", "--name", "moving", "hello:1")
    node.docker("network", "connect", "--alias", "m", "app", "moving")
    assert sorted(networks_of(node, "moving")) == ["app", "bridge"]
    assert "eth1" in node.docker("exec", "moving", "ip", "addr").stdout
    node.docker("network", "disconnect", "bridge", "moving")
    assert list(networks_of(node, "moving")) == ["app"]
    assert "eth0" not in node.docker("exec", "moving", "ip", "addr").stdout
    said = refused(node.docker("network", "disconnect", "bridge", "moving", check=False))
    assert "is not connected to network" in said
    node.docker("rm", "-f", "moving")


def test_containers_see_who_asks_at_their_published_ports(node: Host) -> None:
    here, there = "2001:db8::1", "2001:db8::2"
    node.inside("ip", "addr", "add", f"{here}/64", "dev", "eth0", "nodad")
    node.from_client("ip", "addr", "add", f"{there}/64", "dev", "eth0", "nodad")
    node.docker("network", "create", "--ipv4=false", "--ipv6", "six")
    serve = ("--no-healthcheck", "hello:1", "httpd", "-f", "-vv", "-p", "80", "-h", "/etc")
    node.docker("run", "-d", "--name", "both", "--network", "app", "-p", "8090:80", *serve)
    node.docker("run", "-d", "--name", "six", "--network", "six", "-p", "8091:80", *serve)
    at = f"{node.address}:8092:80"
    node.docker("run", "-d", "--name", "at", "-p", at, *serve)

    def log(name: str) -> list[str]:
        said = node.docker("logs", name)
        return (said.stdout + said.stderr).splitlines()

    def seen(name: str, address: str, port: int) -> str:
        """How the server names the client in its log."""
        before = len(log(name))
        page = ("curl", "-sSf", "-m", "3", "-g", f"http://{address}:{port}/hostname")
        wait_for("a page", lambda: node.from_client(*page, check=False).stdout)
        told = wait_for(
            "its line", lambda: [line for line in log(name)[before:] if "response:" in line]
        )
        return told[-1]

    assert there in seen("both", f"[{here}]", 8090)
    assert CLIENT_ADDRESS in seen("both", node.address, 8090)
    assert there in seen("six", f"[{here}]", 8091)
    assert there not in seen("six", node.address, 8091)  # handed on
    assert CLIENT_ADDRESS in seen("at", node.address, 8092)
    assert node.docker("port", "six").stdout == "80/tcp -> 0.0.0.0:8091\n80/tcp -> [::]:8091\n"
    assert node.docker("port", "at").stdout == f"80/tcp -> {node.address}:8092\n"
    node.docker("rm", "-f", "both", "six", "at")
    node.docker("network", "rm", "six")


@pytest.mark.parametrize("first", ["bridge", "none"])
@pytest.mark.parametrize("runs", [True, False])
def test_leaves_its_last_network_for_another(node: Host, first: str, *, runs: bool) -> None:
    node.docker("run", "-d", "--name", "moving", "--network", first, "-p", "8077:80", "hello:1")
    if not runs:
        node.docker("stop", "-t", "0", "moving")
    node.docker("network", "disconnect", "-f", first, "moving")
    assert networks_of(node, "moving") == {}
    if not runs:
        node.docker("start", "moving")
    assert "eth" not in node.docker("exec", "moving", "ip", "addr").stdout
    until_served(node, "127.0.0.1", "exec", "moving")
    node.docker("network", "connect", "app", "moving")
    assert list(networks_of(node, "moving")) == ["app"]
    assert "eth0" in node.docker("exec", "moving", "ip", "addr").stdout
    wait_for("the port", lambda: "Hello" in node.page(8077, check=False))
    node.docker("rm", "-f", "moving")


def test_containers_share_a_range_of_ports(node: Host) -> None:
    names = ("one", "two")
    for name in names:
        node.docker("run", "-d", "--name", name, "-p", "8070-8071:80", "hello:1")
    assert [node.docker("port", name, "80").stdout.split()[0].rpartition(":")[2] for name in names] == [
        "8070", "8071",
    ]  # fmt: skip
    said = refused(
        node.docker("run", "-d", "--name", "three", "-p", "8070-8071:80", "hello:1", check=False)
    )
    assert "port is already allocated" in said
    node.docker("rm", "-f", *names, "three")


def test_options_of_a_network(node: Host) -> None:
    bridge = "com.docker.network.bridge"
    node.docker(
        "network", "create", "-o", f"{bridge}.host_binding_ipv4=127.0.0.1", "-o", f"{bridge}.gateway_mode_ipv4=nat",
        "-o", "com.docker.network.enable_ipv6=true", "-o", "com.example.team=a", "inner",
    )  # fmt: skip
    shown = inspected(node, "network", "inner")
    assert (shown["EnableIPv6"], shown["Options"]["com.example.team"]) == (True, "a")
    node.docker("run", "-d", "--name", "inner", "--network", "inner", "-p", "8079:80", "hello:1")
    assert node.docker("port", "inner").stdout.split() == ["80/tcp", "->", "127.0.0.1:8079"]
    local = ("curl", "-sS", "-m", "5", "http://127.0.0.1:8079/")
    wait_for("the port", lambda: "Hello" in node.inside(*local, check=False).stdout)
    assert "Hello" not in node.page(8079, check=False)
    node.docker("rm", "-f", "inner")
    node.docker("network", "rm", "inner")


def test_a_network_made_after_a_configuration(node: Host) -> None:
    node.docker(
        "network", "create", "--config-only", "--subnet", "10.78.0.0/24", "--ip-range", "10.78.0.64/26",
        "-o", "com.docker.network.driver.mtu=1400", "plan",
    )  # fmt: skip
    node.docker("network", "create", "--config-from", "plan", "planned")
    shown = inspected(node, "network", "planned")
    assert (shown["ConfigFrom"], shown["Driver"]) == ({"Network": "plan"}, "bridge")
    said = node.docker("run", "--rm", "--network", "planned", "hello:1", "ip", "addr").stdout
    assert "10.78.0.6" in said
    assert "mtu 1400" in said
    for arguments, words in {
        ("network", "rm", "plan"): 'configuration network "plan" is in use',
        ("run", "--rm", "--network", "plan", "hello:1", "true"): "configuration-only network",
    }.items():
        assert words in refused(node.docker(*arguments, check=False))
    node.docker("network", "rm", "planned", "plan")


def test_a_container_on_a_network_of_the_cluster(node: Host) -> None:
    node.docker("network", "create", "-d", "overlay", "--attachable", "far")
    node.docker("service", "create", "-d", "--name", "srv", "--network", "far", "hello:1")
    wait_for("the service", lambda: node.running("srv"))
    node.docker("run", "-d", "--name", "guest", "--network", "far", "hello:1")
    address = networks_of(node, "guest")["far"]["IPAddress"]
    assert address
    names = {one["Name"] for one in inspected(node, "network", "far")["Containers"].values()}
    assert "guest" in names
    [task] = node.running("srv")
    [place] = [
        one for one in task["NetworksAttachments"] if one["Network"]["Spec"]["Name"] == "far"
    ]
    assert place["Addresses"][0].rpartition("/")[0] != address
    until_served(node, "srv", "exec", "guest")
    assert "is in use by" in refused(node.docker("network", "rm", "far", check=False))
    node.docker("service", "rm", "srv")
    node.docker("rm", "-f", "guest")
    wait_for(
        "the network to be free",
        lambda: node.docker("network", "rm", "far", check=False).returncode == 0,
    )
    said = refused(node.docker("run", "--rm", "--network", "far", "hello:1", "true", check=False))
    assert "network far not found" in said


def test_hostnames_and_short_ids_are_names(node: Host) -> None:
    """Of containers on a network of the node, and of tasks, which the managers tell all nodes of."""
    node.docker("run", "-d", "--name", "k1", "--hostname", "kafka", "--network", "app", "hello:1")
    short_id = inspected(node, "container", "k1")["Id"][:12]
    assert {"k1", "kafka", short_id} == set(networks_of(node, "k1")["app"]["DNSNames"])
    for name in ("k1", "kafka", short_id, "kafka.app"):
        until_served(node, name, "run", "--rm", "--network", "app", "hello:1")
    node.docker("rm", "-f", "k1")

    node.docker("network", "create", "-d", "overlay", "--attachable", "wide")
    node.docker(
        "service", "create", "-d", "--name", "broker", "--hostname", "n-{{.Task.Slot}}-{{.Node.Hostname}}",
        "--replicas", "2", "--network", "wide", "hello:1",
    )  # fmt: skip
    wait_for("both tasks", lambda: len(node.running("broker")) == 2)
    node.docker("run", "-d", "--name", "guest", "--network", "wide", "hello:1")
    hosts = [
        task["Status"]["ContainerStatus"]["ContainerID"][:12] for task in node.running("broker")
    ]
    hostname = node.docker("info", "--format", "{{.Name}}").stdout.strip()
    for name in (f"n-1-{hostname}", f"n-2-{hostname}", *hosts):
        until_served(node, name, "exec", "guest")
    node.docker("service", "rm", "broker")
    node.docker("rm", "-f", "guest")


def test_the_host_has_an_address_for_containers_and_for_tasks(node: Host) -> None:
    name = "host.docker.internal"
    [bridge] = inspected(node, "network", "bridge")["IPAM"]["Config"]
    line = f"{bridge['Gateway']}\t{name}"
    node.docker("run", "-d", "--name", "c1", "--add-host", f"{name}:host-gateway", "hello:1")
    assert inspected(node, "container", "c1")["HostConfig"]["ExtraHosts"] == [
        f"{name}:host-gateway"
    ]
    assert line in node.docker("exec", "c1", "cat", "/etc/hosts").stdout.splitlines()
    node.docker("rm", "-f", "c1")

    node.docker(
        "service", "create", "-d", "--name", "s1", "--host", f"{name}:host-gateway", "hello:1"
    )
    wait_for("the task", lambda: node.running("s1"))
    task = node.docker(
        "ps", "-q", "--filter", "label=com.docker.swarm.service.name=s1"
    ).stdout.strip()
    assert line in node.docker("exec", task, "cat", "/etc/hosts").stdout.splitlines()
    node.docker("service", "rm", "s1")


def test_prune_and_events(node: Host) -> None:
    node.docker("run", "--rm", "--network", "app", "hello:1", "true")
    node.docker("network", "create", "idle")
    node.docker("network", "create", "-d", "overlay", "new")
    node.docker("network", "prune", "-f", "--filter", "until=1h")
    left = node.docker("network", "ls", "--format", "{{.Name}}").stdout.split()
    assert {"idle", "new"} <= set(left)
    assert "idle" in node.docker("network", "prune", "-f", "--filter", "label!=of").stdout
    expected = {"create idle", "create new", "connect app", "disconnect app", "destroy idle"}

    def told() -> set[str]:
        lines = node.docker(
            "events", "--since", "1h", "--until", "0s", "--filter", "type=network", "--format",
            "{{.Action}} {{.Actor.Attributes.name}}",
        ).stdout.splitlines()  # fmt: skip
        return set(lines)

    wait_for("all events", lambda: expected <= told())


@pytest.mark.parametrize("network", ["bridge", "app"])
def test_links(node: Host, network: str) -> None:
    """Of ``docker run --link``, also once the other has another address, and after a restart of swarmd."""
    run = ("run", "-d", "--network", network)
    node.docker(*run, "--name", "db", "--expose", "80", "hello:1")
    short_id = inspected(node, "container", "db")["Id"][:12]
    node.docker(*run, "--name", "web", "--link", "db:database", "--link", short_id, "hello:1")

    for name in ("database", "db", short_id):
        until_served(node, name, "exec", "web")
    unknown = node.docker("exec", "web", "wget", "-q", "-O", "-", "http://web2/", check=False)
    assert "Hello" not in unknown.stdout
    address = networks_of(node, "db")[network]["IPAddress"]
    env = node.docker(
        "run", "--rm", "--network", network, "--link", "db:my-db", "hello:1", "env"
    ).stdout
    assert (f"MY_DB_PORT_80_TCP_ADDR={address}" in env.splitlines()) == (network == "bridge")
    node.docker("restart", "-t", "1", "db")
    until_served(node, "database", "exec", "web")
    node.stop()
    node.start()
    until_served(node, "database", "exec", "web")
    shown = "/db:/web/database" if network == "bridge" else "db:database"
    assert shown in inspected(node, "container", "web")["HostConfig"]["Links"]
    said = refused(node.docker("run", "--rm", "--link", "nobody:x", "hello:1", "true", check=False))
    assert "No such container: nobody" in said
    node.docker("rm", "-f", "web", "db")


def test_a_link_is_taken_away_while_the_container_runs(node: Host) -> None:
    node.docker("run", "-d", "--name", "db", "hello:1")
    node.docker("run", "-d", "--name", "web", "--link", "db:database", "hello:1")
    until_served(node, "database", "exec", "web")

    node.docker("rm", "--link", "web/database")

    assert inspected(node, "container", "web")["HostConfig"]["Links"] is None
    gone = node.docker("exec", "web", "wget", "-q", "-O", "-", "http://database/", check=False)
    assert gone.returncode != 0
    own = refused(node.docker("rm", "--link", "web", check=False))
    assert "Conflict, cannot remove the default link name of the container" in own
    node.docker("rm", "-f", "web", "db")


def test_etc_hosts_follows_the_target_of_a_link(node: Host) -> None:
    def linked(container: str = "web") -> list[str]:
        lines = node.docker("exec", container, "cat", "/etc/hosts").stdout.splitlines()
        return [line for line in lines if "database" in line]

    def expected() -> list[str]:
        return [f"{networks_of(node, 'db')['bridge']['IPAddress']}\tdatabase dbhost db"]

    node.docker("run", "-d", "--name", "db", "--hostname", "dbhost", "hello:1")
    node.docker("run", "-d", "--name", "web", "--link", "db:database", "hello:1")
    first = expected()
    assert linked() == first
    node.docker(
        "run", "-d", "--name", "side", "--network", "container:web", "hello:1", "sleep", "99"
    )
    node.docker("exec", "web", "sh", "-c", "echo 192.0.2.1 own >>/etc/hosts")

    node.docker("kill", "db")
    node.docker("wait", "db")
    assert linked() == []
    node.docker("start", "db")

    assert linked() == expected() != first
    until_served(node, "database", "exec", "side")
    node.docker("rm", "--link", "web/database")
    assert linked() == []
    assert "192.0.2.1 own" in node.docker("exec", "web", "cat", "/etc/hosts").stdout
    node.docker("rm", "-f", "side", "web", "db")


def test_options_of_an_endpoint_on_a_network_with_a_blank_in_its_name(node: Host) -> None:
    option = "com.docker.network.endpoint"
    node.docker("network", "create", "two words")
    end = ",".join([
        "name=two words", f"driver-opt={option}.ifname=web0", "link-local-ip=169.254.8.8",
        f"driver-opt={option}.sysctls=net.ipv4.conf.IFNAME.log_martians=1",
    ])  # fmt: skip
    node.docker("run", "-d", "--name", "web", "--network", end, "hello:1")
    for _ in range(2):
        addresses = node.docker("exec", "web", "ip", "-o", "address", "show", "web0").stdout
        assert "inet 169.254.8.8/16" in addresses
        setting = "/proc/sys/net/ipv4/conf/web0/log_martians"
        assert node.docker("exec", "web", "cat", setting).stdout == "1\n"
        node.docker("restart", "-t", "0", "web")
    assert inspected(node, "network", "two words")["Containers"]
    for scope, is_found in {"local": True, "swarm": False, "global": False}.items():
        shown = node.api("GET", f"/networks/two%20words?scope={scope}")
        assert shown == {"message": "network two words not found"} or is_found
    node.docker("rm", "-f", "web")
    node.docker("network", "rm", "two words")


def test_other_interfaces_get_names_that_no_network_asks_for(node: Host) -> None:
    networks = ("plain", "zero", "two", "later")
    for name in networks:
        node.docker("network", "create", name)
    option = "driver-opt=com.docker.network.endpoint.ifname"
    asked = (f"--network=name=zero,{option}=eth0", f"--network=name=two,{option}=eth2")
    node.docker("run", "-d", "--name", "named", "--network=plain", *asked, "hello:1")
    node.docker("network", "connect", "later", "named")
    for _ in range(2):
        names = node.docker("exec", "named", "ls", "/sys/class/net").stdout.split()
        assert [name for name in names if "eth" in name] == ["eth0", "eth1", "eth2", "eth3"]
        node.docker("restart", "-t", "0", "named")
    node.docker("rm", "-f", "named")
    node.docker("network", "rm", *networks)


def test_a_container_with_ipv6_disabled_has_no_ipv6_address(node: Host) -> None:
    node.docker("network", "create", "--ipv6", "dual1")
    node.docker("network", "create", "--ipv6", "dual2")
    node.docker("network", "create", "--ipv6", "-d", "overlay", "--attachable", "dual3")
    options = ("--name", "v4", "--network", "dual1", "--sysctl", "net.ipv6.conf.all.disable_ipv6=1")
    node.docker("run", "-d", *options, "hello:1", "sleep", "1000")
    node.docker("network", "connect", "dual2", "v4")
    node.docker("network", "connect", "dual3", "v4")

    shown = json.loads(node.docker("inspect", "v4").stdout)[0]["NetworkSettings"]["Networks"]
    assert [(bool(one["IPAddress"]), one["GlobalIPv6Address"]) for one in shown.values()] == [
        (True, "")
    ] * 3
    assert ":" not in node.docker("exec", "v4", "cat", "/etc/hosts").stdout
    task = ("--name", "srv4", "--network", "dual3", *options[-2:], "--no-healthcheck")
    node.docker("service", "create", "-d", *task, "hello:1")
    until_served(node, "srv4", "exec", "v4")
    for name in ("v4.", "v4.dual3.", "srv4.", "tasks.srv4."):
        answer = node.docker("exec", "v4", "nslookup", name, check=False).stdout
        found = re.findall(r"Name:.*\nAddress: (.*)", answer)
        assert [":" in address for address in found] == [False], answer
    node.docker("service", "rm", "srv4")
    node.docker("rm", "-f", "v4")
    node.docker("network", "rm", "dual1", "dual2")
    wait_for("dual3", lambda: node.docker("network", "rm", "dual3", check=False).returncode == 0)


def test_an_interface_of_an_ipv4_network_has_ipv6_disabled(node: Host) -> None:
    settings = [f"/proc/sys/net/ipv6/conf/{name}/disable_ipv6" for name in ("lo", "eth0")]
    for network, expected in {"bridge": ["0", "1"], "app": ["0", "0"]}.items():
        done = node.docker("run", "--rm", "--network", network, "hello:1", "cat", *settings)
        assert done.stdout.split() == expected


def test_leaving_the_swarm_disconnects_containers_from_its_networks(node: Host) -> None:
    def run_on_an_overlay(*networks: str) -> None:
        options = ("-d", "overlay", "--attachable", "-o", f"{VNI_OPTION}=77")
        node.docker("network", "create", *options, "leaving")
        assert inspected(node, "network", "leaving")["Options"][VNI_OPTION] == "77"
        assert "77 is in use" in refused(
            node.docker("network", "create", *options, "b", check=False)
        )
        node.docker("run", "-d", "--name", "stays", "--network", "leaving", "hello:1")
        for network in networks:
            node.docker("network", "connect", network, "stays")

    run_on_an_overlay("app")
    node.docker("run", "-d", "--name", "only", "--network", "leaving", "hello:1")
    node.docker("swarm", "leave", "--force")
    node.docker("restart", "-t", "0", "stays", "only")
    assert (set(networks_of(node, "stays")), networks_of(node, "only")) == ({"app"}, {})
    node.docker("rm", "-f", "stays", "only")

    for _ in range(2):  # The second gateway bridge must not inherit an address of the first.
        node.init()
        run_on_an_overlay()
        node.docker("rm", "-f", "stays")
        node.docker("swarm", "leave", "--force")
        node.docker("network", "rm", "docker_gwbridge")
    init(node)
