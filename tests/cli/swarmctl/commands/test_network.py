"""swarmctl network: what is sent, and what is shown."""

import json
from typing import Any

import pytest

from cli.swarmctl.commands.network import network_body, subnets
from cli.swarmctl.flags.ports import publish_service
from cli.swarmctl.flags.service_flags import network, with_network_ids
from tests.cli.swarmctl.conftest import Run
from tests.support.unix_api import Answer, UnixApi

NOTHING: dict[str, Any] = {"subnets": (), "ranges": (), "gateways": (), "auxiliary": ()}
SORTED: dict[str, tuple[dict[str, Any], list[dict[str, Any]]]] = {
    "nothing": ({}, []),
    "each where it lies": (
        {
            "subnets": ("10.1.0.0/16", "fd00::/64"),
            "gateways": ("fd00::1", "10.1.0.1"),
            "ranges": ("10.1.5.0/24",),
            "auxiliary": ("a=10.1.0.9", "b=10.1.0.8"),
        },
        [
            {
                "Subnet": "10.1.0.0/16",
                "IPRange": "10.1.5.0/24",
                "Gateway": "10.1.0.1",
                "AuxiliaryAddresses": {"a": "10.1.0.9", "b": "10.1.0.8"},
            },
            {"Subnet": "fd00::/64", "Gateway": "fd00::1"},
        ],
    ),
}


@pytest.mark.parametrize("case", SORTED)
def test_subnets_with_what_lies_in_them(case: str) -> None:
    given, expected = SORTED[case]
    assert subnets({**NOTHING, **given}) == expected


@pytest.mark.parametrize(
    ("given", "words"),
    [
        ({"gateways": ("10.1.0.1",)}, "no matching subnet for gateway 10.1.0.1"),
        ({"subnets": ("10.1.0.0/16", "10.1.2.0/24")}, "overlapping"),
        ({"subnets": ("10.1.0.0/16",), "gateways": ("10.1.0.1", "10.1.0.2")}, "multiple gateways"),
        ({"subnets": ("x",)}, "'x'"),
    ],
)
def test_what_cannot_be_sorted(given: dict[str, Any], words: str) -> None:
    with pytest.raises(ValueError, match=words):
        subnets({**NOTHING, **given})


def test_create_sends_everything(api: UnixApi, run: Run) -> None:
    api.answer("POST /networks/create", Answer(status=201, body={"Id": "n1", "Warning": ""}))
    code, out, _ = run(
        "network", "create", "-d", "overlay", "--attachable", "--opt", "encrypted", "--label", "a=b",
        "--subnet", "10.9.0.0/24", "--gateway", "10.9.0.1", "--ipv6", "--internal", "app",
    )  # fmt: skip
    assert (code, out) == (0, "n1\n")
    body = api.sent("POST /networks/create").json
    assert (body["Name"], body["Driver"], body["Attachable"]) == ("app", "overlay", True)
    assert (body["Options"], body["Labels"]) == ({"encrypted": ""}, {"a": "b"})
    assert (body["EnableIPv6"], body["Internal"], "EnableIPv4" in body) == (True, True, False)
    assert body["IPAM"]["Config"] == [{"Subnet": "10.9.0.0/24", "Gateway": "10.9.0.1"}]


def test_ls_shows_dockers_columns(api: UnixApi, run: Run) -> None:
    item = {"Id": "a" * 64, "Name": "bridge", "Driver": "bridge", "Scope": "local", "Labels": {}}
    api.answer("GET /networks", [{**item, "Name": "web10"}, {**item, "Name": "web9"}])
    _, out, _ = run("network", "ls")
    assert out.splitlines() == [
        "NETWORK ID     NAME      DRIVER    SCOPE",
        f"{'a' * 12}   web9      bridge    local",
        f"{'a' * 12}   web10     bridge    local",
    ]
    assert run("network", "ls", "-q", "--no-trunc")[1].split() == ["a" * 64] * 2


def test_inspect_rm_and_prune(api: UnixApi, run: Run) -> None:
    gone = Answer(status=404, body={"message": "network no not found"})
    api.answer("GET /networks/app", {"Name": "app"})
    api.answer("DELETE /networks/app", Answer(status=204))
    api.answer("DELETE /networks/no", gone)
    api.answer("POST /networks/prune", {"NetworksDeleted": ["app"]})
    assert json.loads(run("network", "inspect", "app")[1]) == [{"Name": "app"}]
    code, out, err = run("network", "rm", "app", "no")
    assert (code, out) == (1, "app\n")
    assert "network no not found" in err
    assert run("network", "rm", "-f", "no")[0] == 0
    assert run("network", "prune", "-f")[1] == "Deleted Networks:\napp\n\n"


def test_connect_and_disconnect(api: UnixApi, run: Run) -> None:
    api.answer("POST /networks/app/connect", Answer(status=200))
    api.answer("POST /networks/app/disconnect", Answer(status=200))
    run("network", "connect", "--ip", "10.9.0.5", "--alias", "a", "app", "web")
    end = {"IPAMConfig": {"IPv4Address": "10.9.0.5"}, "Aliases": ["a"]}
    sent = api.sent("POST /networks/app/connect").json
    assert sent == {"Container": "web", "EndpointConfig": end}
    run("network", "disconnect", "-f", "app", "web")
    assert api.sent("POST /networks/app/disconnect").json == {"Container": "web", "Force": True}


def test_networks_of_a_service_become_ids_in_updates() -> None:
    given = {
        "network-add": ('name=app,"driver-opt=o=a,b"', "db"),
        "network-rm": ("app",),
        "image": "x",
    }
    changed = with_network_ids(given, lambda name: f"{name}-id")
    assert changed == {
        "network-add": ('name=app-id,"driver-opt=o=a,b"', "db-id"),
        "network-rm": ("app-id",),
        "image": "x",
    }
    assert network("name=app,alias=x,driver-opt=a=b") == {
        "Target": "app",
        "Aliases": ["x"],
        "DriverOpts": {"a": "b"},
    }
    with pytest.raises(ValueError, match="name is required"):
        network("alias=x")


def test_an_update_refuses_a_network_that_is_not_there(api: UnixApi, run: Run) -> None:
    gone = Answer(status=404, body={"message": "network apq not found"})
    api.answer("GET /networks/apq", gone)
    code, _, err = run("service", "update", "-d", "--network-rm", "apq", "web")
    assert (code, "network apq not found" in err) == (1, True)


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("preserve-source-ip", "preserve"),
        ("proxy-protocol", "proxy-protocol"),
        ("client-address=preserve", "preserve"),
    ],
)
def test_what_tasks_see_of_their_clients(words: str, expected: str) -> None:
    [port] = publish_service(f"published=80,target=8080,{words}")
    assert port["ClientAddress"] == expected


def test_a_network_without_anything_said() -> None:
    switches = dict.fromkeys(("internal", "attachable", "ingress", "config_only", "ipv6"), False)
    given: dict[str, Any] = {
        **NOTHING, **switches, "driver": "bridge", "options": (), "labels": (), "ipam_options": (),
        "ipam_driver": "default", "ipv4": None, "scope": "", "config_from": "",
    }  # fmt: skip
    body = network_body("app", given)
    assert body["IPAM"] == {"Driver": "default", "Options": {}, "Config": []}
    assert not {"EnableIPv4", "Scope", "ConfigFrom"} & body.keys()


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ({"Transport": "vxlan"}, "no direct"),
        ({"Transport": "ingress"}, "- direct"),
        ({"Transport": "wireguard", "RelayID": ""}, "yes direct"),
        ({"Transport": "wireguard", "RelayID": "id-m1"}, "yes relayed through m1"),
        ({"Transport": "wireguard", "RelayID": "\nforged"}, "yes relayed through a removed node"),
    ],
)
def test_verify_shows_the_encryption_and_relay_of_a_path(
    api: UnixApi, run: Run, path: dict[str, str], expected: str
) -> None:
    nodes: list[dict[str, Any]] = [
        {"ID": f"id-{name}", "Hostname": name, "Checked": True, "Problems": []}
        for name in ("w1", "w2", "m1")
    ]
    measured = {"PeerID": "id-w2", "Answered": True, "RoundTripMicroseconds": 61_240, "MTU": 1480}
    nodes[0]["Paths"] = [{**measured, **path, "Endpoint": "\x1b[2J"}]
    api.answer("GET /swarmd/networks/verify", Answer(body={"Nodes": nodes}))
    _, out, _ = run("network", "verify", "--paths")
    assert [" ".join(line.split()) for line in out.splitlines()] == [
        "NODE PEER TRANSPORT ROUND TRIP PATH MTU ENCRYPTED PATH",
        f"w1 w2 {path['Transport']} 61.2ms 1480 {expected}",
    ]
    assert run("network", "verify", "--paths", "--format", "{{.Endpoint}}")[1] == "\\x1b[2J\n"
