"""swarmctl network: networks of the swarm, and of this node or another."""

import ipaddress
from collections.abc import Mapping, Sequence
from typing import Any

from cli.swarmctl.client import ApiError, current_client
from cli.swarmctl.errors import CommandError, usage_errors
from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.declaration import (
    NODE,
    argument,
    boolean,
    command,
    integer,
    option,
    repeatable,
    switch,
)
from cli.swarmctl.flags.list_flags import FILTER, FORMAT, INSPECT_FORMAT, NO_TRUNC, QUIET, query
from cli.swarmctl.output import formatting
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import each, exit_on_failure, inspect_each, show_list
from cli.swarmctl.prune import PRUNE_FLAGS, prune_one

Json = dict[str, Any]
_NOT_FOUND = 404
_PROBLEM_COLUMNS = {"Node": "NODE", "Network": "NETWORK", "Problem": "PROBLEM"}
_PATH_COLUMNS = {
    "Node": "NODE",
    "Peer": "PEER",
    "Transport": "TRANSPORT",
    "RoundTrip": "ROUND TRIP",
    "MTU": "PATH MTU",
    "Encrypted": "ENCRYPTED",
    "Path": "PATH",
}
_ENCRYPTED = {"wireguard": "yes", "vxlan": "no"}
"""By transport. An older node probes through the ingress network, which may be either."""
_Subnets = dict[ipaddress.IPv4Network | ipaddress.IPv6Network, Json]


_COLUMNS = {"_ID": "NETWORK ID", "Name": "NAME", "Driver": "DRIVER", "Scope": "SCOPE"}
_SHORT_ID = 12


@command(FILTER, FORMAT, QUIET, NO_TRUNC, NODE)
def ls(filters: tuple[str, ...], format_: str | None, *, quiet: bool, no_trunc: bool) -> None:
    """List networks."""
    found = current_client().get("/networks", **query(filters))
    found.sort(key=lambda item: formatting.natural(item["Name"]))
    rows = [_row(item, full=no_trunc) for item in found]
    show_list(rows, _COLUMNS, format_=format_, quiet=quiet, whole=no_trunc)


def _row(item: dict[str, Any], *, full: bool) -> dict[str, str]:
    network_id = item["Id"] if full else item["Id"][:_SHORT_ID]
    return {
        "ID": network_id,
        "_ID": network_id,
        "Name": item["Name"],
        "Driver": item["Driver"],
        "Scope": item["Scope"],
        "IPv4": str(item.get("EnableIPv4", True)).lower(),
        "IPv6": str(item.get("EnableIPv6", False)).lower(),
        "Internal": str(item.get("Internal", False)).lower(),
        **formatting.labels(item.get("Labels")),
        "CreatedAt": item.get("Created", ""),
    }


@command(
    argument("name", "NETWORK", completes=""),
    option(
        "-d --driver DRIVER",
        "Driver to manage the network: bridge, macvlan or overlay",
        default="bridge",
    ),
    option("--scope SCOPE", "Scope of the network: local or swarm", default=""),
    repeatable("--subnet CIDR", "Subnet in CIDR format; repeat for IPv6", to="subnets"),
    repeatable("--gateway IP", "IPv4 or IPv6 gateway of a subnet", to="gateways"),
    repeatable("--ip-range CIDR", "Allocate container IPs from a sub-range", to="ranges"),
    repeatable(
        "--aux-address NAME=IP", "Auxiliary address used by the network driver", to="auxiliary"
    ),
    option("--ipam-driver DRIVER", "IP Address Management driver", default="default"),
    repeatable("--ipam-opt KEY=VALUE", "Set IPAM driver specific options", to="ipam_options"),
    repeatable("-o --opt KEY=VALUE", "Set driver specific options", to="options"),
    repeatable("--label KEY=VALUE", "Set metadata on a network", to="labels"),
    switch("--ipv4", "Enable IPv4 address assignment (default true)", default=None),
    switch(
        "--no-ipv4",
        "Same as --ipv4=false",
        to="ipv4",
        default=None,
        read=lambda text: not boolean(text),
    ),
    switch("--ipv6", "Enable IPv6 address assignment"),
    switch("--internal", "Restrict external access to the network"),
    switch("--attachable", "Enable manual container attachment to an overlay network"),
    switch("--ingress", "Create swarm routing-mesh network"),
    switch("--config-only", "Create a configuration only network"),
    option("--config-from NETWORK", "The network from which to copy the configuration", default=""),
    NODE,
)
def create(name: str, **given: Any) -> None:  # noqa: ANN401 - the flags
    """Create a network."""
    with usage_errors():
        body = network_body(name, given)
    answer = current_client().post("/networks/create", body)
    if answer.get("Warning"):
        echo(f"WARNING: {answer['Warning']}", err=True)
    echo(answer["Id"])


@command(
    argument("names", "NETWORK..."),
    INSPECT_FORMAT,
    switch("-v --verbose", "Include the network's services and tasks"),
    NODE,
)
def inspect(names: tuple[str, ...], format_: str | None, *, verbose: bool) -> None:
    """Display detailed information on one or more networks."""
    more = {"verbose": "true"} if verbose else {}
    inspect_each(
        names, lambda name: current_client().get(f"/networks/{name}", **more), format_=format_
    )


@command(
    argument("names", "NETWORK..."),
    switch("-f --force", "Do not error if the network does not exist"),
    NODE,
)
def rm(names: tuple[str, ...], *, force: bool) -> None:
    """Remove one or more networks that are not in use."""

    def one(name: str) -> None:
        try:
            current_client().delete(f"/networks/{name}")
        except ApiError as error:
            if not force or error.status != _NOT_FOUND:
                raise
        echo(name)

    exit_on_failure(each(names, one)[1])


@command(*PRUNE_FLAGS, NODE)
def prune(filters: tuple[str, ...], *, force: bool) -> None:
    """Remove all unused networks."""
    prune_one("networks", filters, force=force)


@command(
    argument("network"),
    argument("container"),
    option("--ip IP", "IPv4 address"),
    option("--ip6 IP", "IPv6 address"),
    repeatable("--alias NAME", "Add a network-scoped alias for the container", to="aliases"),
    repeatable("--link CONTAINER[:ALIAS]", "Add a link to another container", to="links"),
    repeatable("--link-local-ip IP", "Add a link-local address for the container", to="link_local"),
    repeatable(
        "--driver-opt KEY=VALUE",
        "Driver options for the network",
        to="options",
        read=arguments.key_value,
    ),
    option(
        "--gw-priority N",
        "The network with the highest priority provides the default route (default 0)",
        read=integer(),
        default=0,
    ),
    NODE,
)
def connect(network: str, container: str, **given: Any) -> None:  # noqa: ANN401 - the flags
    """Connect a container to a network."""
    addresses: Json = {"IPv4Address": given["ip"], "IPv6Address": given["ip6"]}
    addresses |= {"LinkLocalIPs": list(given["link_local"])}
    end: Json = {
        "IPAMConfig": {key: value for key, value in addresses.items() if value},
        "Aliases": list(given["aliases"]),
        "Links": list(given["links"]),
        "DriverOpts": dict(given["options"]),
        "GwPriority": given["gw_priority"],
    }
    body = {"Container": container, "EndpointConfig": {k: v for k, v in end.items() if v}}
    current_client().post(f"/networks/{network}/connect", body)


@command(
    argument("network"),
    argument("container"),
    switch("-f --force", "Force the container to disconnect from a network"),
    NODE,
)
def disconnect(network: str, container: str, *, force: bool) -> None:
    """Disconnect a container from a network."""
    body = {"Container": container, "Force": force}
    current_client().post(f"/networks/{network}/disconnect", body)


@command(
    FORMAT,
    switch("--paths", "List the paths between nodes: round trip, MTU, encryption and relay"),
    NODE,
)
def verify(format_: str | None, *, paths: bool) -> None:
    """Compare the networks on every node with the managers' state.

    Exits with 1 if they differ.
    """
    nodes = current_client().get("/swarmd/networks/verify")["Nodes"]
    problems = [_problem_row(node, problem) for node in nodes for problem in node["Problems"]]
    checked = [node for node in nodes if node["Checked"]]
    if paths:
        show_list(_path_rows(nodes), _PATH_COLUMNS, format_=format_, key="Peer")
        if problems:
            echo(
                "some nodes differ from the managers' state: run `swarmctl network verify`",
                err=True,
            )
    elif problems or format_ is not None:
        show_list(problems, _PROBLEM_COLUMNS, format_=format_, quiet=False, key="Problem")
    for node in nodes:
        if not node["Checked"]:
            echo(f"{_node_name(node)} is {node['State']}: not checked", err=True)
    if problems:
        raise CommandError(exit_code=1)
    if format_ is None and not paths:
        echo(f"{len(checked)} nodes checked: no differences")
        if not all(path["Answered"] for node in nodes for path in node.get("Paths", ())):
            echo("some nodes do not answer probes: run `swarmctl network verify --paths`", err=True)


def _path_rows(nodes: Sequence[Json]) -> list[dict[str, str]]:
    names = {node["ID"]: _node_name(node) for node in nodes}
    rows = [
        {
            "Node": names[node["ID"]],
            "Peer": names.get(path["PeerID"], path["PeerID"]),
            "Transport": path["Transport"],
            "RoundTrip": _round_trip(path) if path["Answered"] else "no answer",
            "MTU": str(path["MTU"] or "-"),
            "Encrypted": _ENCRYPTED.get(path["Transport"], "-"),
            "Path": _direct_or_relayed(path, names),
            "Endpoint": path.get("Endpoint", "").encode("unicode_escape").decode(),
        }
        for node in nodes
        for path in node.get("Paths", ())
    ]
    return sorted(rows, key=lambda row: [formatting.natural(row[key]) for key in ("Node", "Peer")])


def _direct_or_relayed(path: Json, names: Mapping[str, str]) -> str:
    relay = path.get("RelayID")
    return f"relayed through {names.get(relay, 'a removed node')}" if relay else "direct"


def _round_trip(path: Json) -> str:
    microseconds = path["RoundTripMicroseconds"]
    return f"{microseconds / 1000:.1f}ms" if microseconds else "-"


def _problem_row(node: dict[str, Any], problem: dict[str, Any]) -> dict[str, str]:
    """A row of the list of differences."""
    return {
        "Node": _node_name(node),
        "Network": problem["Network"] or "-",
        "Problem": problem["Problem"],
    }


def _node_name(node: dict[str, Any]) -> str:
    """The node's hostname, or its id."""
    return node["Hostname"] or str(node["ID"])


def network_body(name: str, given: Mapping[str, Any]) -> Json:
    """The body of ``POST /networks/create`` from the flags of ``network create``.

    Raises:
        ValueError: a flag is invalid, such as a gateway outside of every subnet.
    """
    body: Json = {
        "Name": name,
        "Driver": given["driver"],
        "Options": dict(map(arguments.key_value, given["options"])),
        "Labels": dict(map(arguments.label, given["labels"])),
        "Internal": given["internal"],
        "Attachable": given["attachable"],
        "Ingress": given["ingress"],
        "ConfigOnly": given["config_only"],
        "IPAM": {
            "Driver": given["ipam_driver"],
            "Options": dict(map(arguments.key_value, given["ipam_options"])),
            "Config": subnets(given),
        },
    }
    if given["ipv6"]:
        body["EnableIPv6"] = True
    if given["ipv4"] is not None:
        body["EnableIPv4"] = given["ipv4"]
    if given["scope"]:
        body["Scope"] = given["scope"]
    if given["config_from"]:
        body["ConfigFrom"] = {"Network": given["config_from"]}
    return body


def subnets(given: Mapping[str, Any]) -> list[Json]:
    """The subnets, each with the ranges, gateways and addresses that lie in it, as docker's client does.

    Raises:
        ValueError: an address is invalid, or lies in no subnet.
    """
    found: _Subnets = {}
    for text in given["subnets"]:
        subnet = ipaddress.ip_network(text, strict=False)
        for other in found:
            if other.version == subnet.version and other.overlaps(subnet):
                raise ValueError("multiple overlapping subnet configuration is not supported")
        found[subnet] = {"Subnet": text}
    _sort_in(found, "IPRange", "ip-range", given["ranges"])
    _sort_in(found, "Gateway", "gateway", given["gateways"])
    for text in given["auxiliary"]:
        key, address = arguments.key_value(text)
        config = _holder(found, address, "aux-address")
        config.setdefault("AuxiliaryAddresses", {})[key] = address
    return [*found.values()]


def _sort_in(found: _Subnets, key: str, flag: str, texts: Sequence[str]) -> None:
    for text in texts:
        config = _holder(found, text, flag)
        if key in config:
            raise ValueError(f"cannot configure multiple {flag}s on one subnet: {text}")
        config[key] = text


def _holder(found: _Subnets, text: str, flag: str) -> Json:
    address = ipaddress.ip_address(text.partition("/")[0])
    for subnet, config in found.items():
        if address in subnet:
            return config
    raise ValueError(f"no matching subnet for {flag} {text}")
