"""What users write stays what they wrote, in every file, rule and log that swarmd writes; else it is refused."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from common.engine_client.client import ApiError
from integration.support.host import NOT_PULLED, Host, wait_for, wait_until_gone

ODD = 'a "b" = \\n {{x}}\nnameserver 192.0.2.1\r\ttime=now level=fatal\u2028\x1b[31m%d * ; #'
MIB = 1024 * 1024


def container(host: Host, **fields: Any) -> dict[str, Any]:
    """Creates and starts a container; gives what ``inspect`` says of it."""
    made = host.engine.post("/containers/create", {"Image": "hello:1", **fields})
    host.engine.post(f"/containers/{made['Id']}/start")
    return dict(host.engine.get(f"/containers/{made['Id']}/json"))


def network_of(host: Host) -> tuple[str, list[str]]:
    """Its rules, and the names of its interfaces."""
    links = json.loads(host.inside("ip", "-j", "link").stdout)
    rules = host.inside("nft", "list", "table", "inet", "swarmd").stdout
    return rules, [link["ifname"] for link in links]


def test_labels_and_environment_are_any_text(shared_host: Host) -> None:
    log = {"Type": "json-file", "Config": {"labels": "odd", "env": "ODD", "tag": ODD[:9]}}
    found = container(
        shared_host,
        Labels={"odd": ODD, ODD: "key"},
        Env=[f"ODD={ODD}"],
        HostConfig={"LogConfig": log, "ExtraHosts": ["db:192.0.2.7"]},
        Hostname="web",
        Domainname="example.org",
    )
    try:
        assert {"odd": ODD, ODD: "key"}.items() <= found["Config"]["Labels"].items()
        process = Path(f"/proc/{found['State']['Pid']}")
        assert f"ODD={ODD}".encode() in (process / "environ").read_bytes().split(b"\0")
        hosts = (process / "root/etc/hosts").read_text().splitlines()
        assert hosts[-2] == "192.0.2.7\tdb"
        assert hosts[-1].endswith("\tweb.example.org web")
    finally:
        shared_host.engine.delete(f"/containers/{found['Id']}", force="true")


REFUSED = {
    "a hostname": ({"Hostname": "a\n192.0.2.1 b"}, "invalid hostname format"),
    "a domain name": ({"Domainname": "a b"}, "invalid domainname format"),
    "a DNS option": (
        {"HostConfig": {"DnsOptions": ["a\nnameserver 192.0.2.1"]}},
        "invalid DNS option",
    ),
    "a search domain": ({"HostConfig": {"DnsSearch": ["a\nb"]}}, "is not a valid domain"),
    "an extra host": ({"HostConfig": {"ExtraHosts": ["a\nb:192.0.2.1"]}}, "add-host"),
    "an alias": (
        {"NetworkingConfig": {"EndpointsConfig": {"none2": {"Aliases": ["a\nb"]}}}},
        "network-scoped alias",
    ),
    "an address with more than an address": (
        {"HostConfig": {"PortBindings": {"80/tcp": [{"HostIp": "2001:db8::1%x } ; drop"}]}}},
        "invalid IP address",
    ),
    "a null character": ({"Env": ["A=\0"]}, "it contains a null character"),
}


@pytest.mark.parametrize(("fields", "message"), REFUSED.values(), ids=REFUSED)
def test_refuses_for_a_container(shared_host: Host, fields: Any, message: str) -> None:
    with pytest.raises(ApiError, match=message) as caught:
        shared_host.engine.post("/containers/create", {"Image": "hello:1", **fields})
    assert caught.value.status == 400


@pytest.mark.parametrize("name", ["x%d", "br*", 'a" accept "b', "a;b", "a\nb"])
def test_a_bridge_has_a_name_that_means_itself(shared_host: Host, name: str) -> None:
    before = network_of(shared_host)
    body = {"Name": "odd", "Options": {"com.docker.network.bridge.name": name}}
    with pytest.raises(ApiError, match="is not a valid interface name") as caught:
        shared_host.engine.post("/networks/create", body)
    assert caught.value.status == 400
    assert network_of(shared_host) == before


@pytest.mark.parametrize("name", ["br+x", "brücke", "a@b.c-d_e"])
def test_a_bridge_may_have_any_other_name(shared_host: Host, name: str) -> None:
    body = {"Name": "odd", "Options": {"com.docker.network.bridge.name": name}}
    shared_host.engine.post("/networks/create", body)
    try:
        rules, links = network_of(shared_host)
        assert name in links
        assert f'"{name}"' in rules
    finally:
        shared_host.engine.delete("/networks/odd")
    assert name not in network_of(shared_host)[1]


def test_a_network_of_the_swarm_with_all_the_labels_that_it_may_have_works(
    shared_host: Host,
) -> None:
    spec: dict[str, Any] = {"Name": "large", "Driver": "overlay"}
    for size, field in ((3 * MIB, "Labels is too large"), (5 * MIB, "body too large")):
        spec["Labels"] = {"a": "x" * size}
        with pytest.raises(ApiError, match=field) as caught:
            shared_host.engine.post("/networks/create", spec)
        assert caught.value.status == 413
    spec["Labels"] = {"a": "x" * (MIB - 100)}
    shared_host.engine.post("/networks/create", spec)
    try:
        wait_for("a subnet", lambda: shared_host.engine.get("/networks/large")["IPAM"]["Config"])
        shared_host.ctl(
            "service", "create", "-d", *NOT_PULLED, "--name", "s", "--network", "large", "hello:1"
        )
        shared_host.wait_running("s")
        shared_host.ctl("service", "rm", "s")
    finally:
        wait_for(
            "the network to be free",
            lambda: shared_host.ctl("network", "rm", "large", check=False).returncode == 0,
        )
    wait_until_gone("its container", lambda: shared_host.engine.get("/containers/json", all="1"))
    shared_host.wait_networks()


@pytest.fixture(scope="module", autouse=True)
def each_line_of_the_log_is_a_record(shared_host: Host) -> Iterator[None]:
    """Checked in the end, when swarmd has logged what the tests sent."""
    yield
    field = re.compile(r'[\w.-]+=("(?:[^"\\]|\\.)*"|[^ "]*)( |$)')
    for line in shared_host.log.read_text().splitlines():
        assert line.startswith("time="), line
        assert not field.sub("", line), line
        for value in field.findall(line):
            if value[0].startswith('"'):
                json.loads(value[0])
