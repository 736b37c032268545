"""swarmctl node: the nodes of the swarm."""

import sys
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from cli.swarmctl.client import ApiError, current_client, is_unknown_endpoint
from cli.swarmctl.errors import failure
from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.declaration import argument, command, option, repeatable, switch
from cli.swarmctl.flags.list_flags import (
    FILTER,
    FORMAT,
    INSPECT_FORMAT,
    PRETTY,
    QUIET,
    TASKS,
    query,
)
from cli.swarmctl.output import formatting
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import each, exit_on_failure, inspect_each, show_list, show_warnings
from cli.swarmctl.output.tasks import show_tasks

_COLUMNS = {
    "_ID": "ID",
    "Hostname": "HOSTNAME",
    "_Status": "STATUS",
    "Availability": "AVAILABILITY",
    "ManagerStatus": "MANAGER STATUS",
    "EngineVersion": "ENGINE VERSION",
}


@command(FILTER, FORMAT, QUIET)
def ls(filters: tuple[str, ...], format_: str | None, *, quiet: bool) -> None:
    """List nodes in the swarm."""
    nodes = current_client().get("/nodes", **query(filters))
    nodes.sort(key=lambda node: formatting.natural(str(node["Description"].get("Hostname", ""))))
    swarm = {} if quiet else current_client().get("/info").get("Swarm") or {}
    show_list([_row(node, swarm) for node in nodes], _COLUMNS, format_=format_, quiet=quiet)


def _row(node: dict[str, Any], swarm: dict[str, Any]) -> dict[str, str | bool | None]:
    manager, description = node.get("ManagerStatus") or {}, node["Description"]
    standing = "Leader" if manager.get("Leader") else str(manager.get("Reachability", "")).title()
    is_self = node["ID"] == swarm.get("NodeID")
    status = node["Status"]["State"].title()
    fault = node["Status"].get("Message") if status == "Ready" else ""
    return {
        "ID": node["ID"],
        "_ID": f"{node['ID']} *" if is_self else node["ID"],
        "Self": is_self,
        "Hostname": description.get("Hostname", ""),
        "Status": status,
        "_Status": f"{status} ({fault})" if fault else status,
        "Availability": node["Spec"]["Availability"].title(),
        "ManagerStatus": standing,
        "EngineVersion": description.get("Engine", {}).get("EngineVersion", ""),
        "TLSStatus": _tls_status(description.get("TLSInfo"), swarm),
    }


def _tls_status(node: dict[str, Any] | None, swarm: dict[str, Any]) -> str:
    cluster = (swarm.get("Cluster") or {}).get("TLSInfo")
    if not node or not cluster:
        return "Unknown"
    return "Ready" if node == cluster else "Needs Rotation"


@command(argument("nodes", "[self|NODE...]"), *TASKS)
def ps(nodes: tuple[str, ...], filters: tuple[str, ...], format_: str | None, **more: Any) -> None:  # noqa: ANN401 - options of lists
    """List the tasks on one or more nodes (default: this node)."""
    found, failed = each(
        nodes or ("self",), lambda name: current_client().get(f"/nodes/{node_id(name)}")["ID"]
    )
    if found:
        show_tasks(query(filters, node=found), format_=format_, **more)
    exit_on_failure(failed)


def node_id(name: str) -> str:
    """The id of ``self``; names and ids as they are."""
    if name != "self":
        return name
    own: str = current_client().get("/info").get("Swarm", {}).get("NodeID", "")
    if not own:
        raise failure("this node is not part of a swarm")
    return own


@command(argument("nodes", "self|NODE..."), INSPECT_FORMAT, PRETTY)
def inspect(nodes: tuple[str, ...], format_: str | None, *, pretty: bool) -> None:
    """Display detailed information on one or more nodes."""
    inspect_each(
        nodes,
        lambda name: current_client().get(f"/nodes/{node_id(name)}"),
        format_=format_,
        pretty=_pretty if pretty else None,
    )


@command(argument("nodes", "NODE..."))
def demote(nodes: tuple[str, ...]) -> None:
    """Demote one or more nodes from manager in the swarm."""
    _set_role(nodes, "worker", "Manager {} demoted in the swarm.", "Node {} is already a worker.")


@command(argument("nodes", "NODE..."))
def promote(nodes: tuple[str, ...]) -> None:
    """Promote one or more nodes to manager in the swarm."""
    done = "Node {} promoted to a manager in the swarm."
    _set_role(nodes, "manager", done, "Node {} is already a manager.")


def _set_role(names: Iterable[str], role: str, done: str, already: str) -> None:
    def set_role(name: str) -> None:
        if not _change(name, {"Role": role}):
            echo(already.format(name))
        else:
            echo(done.format(name))

    _, failed = each(names, set_role)
    exit_on_failure(failed)


def _change(name: str, fields: dict[str, Any]) -> bool:
    """Updates fields of a node's spec; returns whether anything changed."""
    node = current_client().get(f"/nodes/{node_id(name)}")
    spec = {**node["Spec"], **fields}
    if spec == node["Spec"]:
        return False
    begins_drain = fields.get("Availability") == "drain" != node["Spec"].get("Availability")
    if begins_drain and node["Status"]["State"] == "down":
        from common.services.volume_labels import leaves_volumes  # noqa: PLC0415 - `node ls` starts without it

        if not leaves_volumes(spec.get("Labels") or {}):
            confirm_empty_starts(name, node["ID"], "drained")
    update_node(node, spec)
    return True


def confirm_empty_starts(name: str, key: str, done: str) -> None:
    """On a terminal, asks before a node is given up whose services would start without their data."""
    if not _is_interactive():
        return  # the response to the change has the warnings
    try:
        volumes = current_client().get(f"/swarmd/nodes/{key}/empty-starts")["Volumes"]
    except ApiError as error:
        if is_unknown_endpoint(error):
            return
        raise
    if not volumes:
        return
    from cli.swarmctl.prompt import ask  # noqa: PLC0415 - not for `node ls`

    echo(f"WARNING! These services will start without the data that they have on {name}:", err=True)
    for volume in volumes:
        echo(f"  - {', '.join(volume['Services'])} (volume {volume['Name']})", err=True)
    echo(
        f"To keep it, first run `swarmctl node recover {name}`, or drain the node while it is up.",
        err=True,
    )
    echo("To skip this question in a script, add </dev/null to the command.", err=True)
    ask(f"Node {name} was not {done}.", err=True)


def _is_interactive() -> bool:
    return all(stream and stream.isatty() for stream in (sys.stdin, sys.stderr))


def update_node(node: dict[str, Any], spec: dict[str, Any], **more: str) -> None:
    """Writes the spec of a node, and prints the warnings of the response."""
    version = str(node["Version"]["Index"])
    show_warnings(
        current_client().post(f"/nodes/{node['ID']}/update", spec, version=version, **more)
    )


@command(
    argument("node"),
    option("--availability", "Availability of the node", choices=("active", "pause", "drain")),
    option("--role", "Role of the node", choices=("worker", "manager")),
    repeatable("--label-add KEY[=VALUE]", "Add or update a node label", read=arguments.label),
    repeatable("--label-rm KEY", "Remove a node label"),
)
def update(
    node: str,
    availability: str | None,
    role: str | None,
    label_add: Sequence[tuple[str, str]],
    label_rm: Sequence[str],
) -> None:
    """Update a node."""
    given = {"Availability": availability, "Role": role}
    fields: dict[str, Any] = {key: value for key, value in given.items() if value}
    if label_add or label_rm:
        present = current_client().get(f"/nodes/{node_id(node)}")["Spec"].get("Labels") or {}
        labels = present | dict(label_add)
        if missing := [key for key in label_rm if key not in labels]:
            raise failure(f"key {missing[0]} doesn't exist in node's labels")
        fields["Labels"] = {key: value for key, value in labels.items() if key not in label_rm}
    _change(node, fields)
    from cli.swarmctl.flags.list_updates import removal_wins  # noqa: PLC0415 - `node ls` starts without it

    overruled = (f"{key}={value}" for key, value in label_add if key in label_rm)
    show_warnings({"Warnings": [removal_wins("label", text) for text in overruled]})
    echo(node)


@command(argument("nodes", "NODE..."), switch("-f --force", "Force remove a node from the swarm"))
def rm(nodes: tuple[str, ...], *, force: bool) -> None:
    """Remove one or more nodes from the swarm.

    If a lost node had volumes, run "node recover NODE" first. Otherwise its services start with empty volumes, unless
    those have had a standby. The command names these services. On a terminal it asks first, except with --force.
    """

    def remove(name: str) -> None:
        if not force and _is_interactive():
            node = current_client().get(f"/nodes/{name}")
            if node["Status"]["State"] != "ready":  # or else it is refused
                confirm_empty_starts(name, node["ID"], "removed")
        show_warnings(
            current_client().delete(f"/nodes/{name}", **({"force": "1"} if force else {}))
        )
        echo(name)

    _, failed = each(nodes, remove)
    exit_on_failure(failed)


def _pretty(node: dict[str, Any]) -> str:
    return "\n".join(_lines(node))


def _lines(node: dict[str, Any]) -> Iterator[str]:
    description, spec = node["Description"], node["Spec"]
    platform = description.get("Platform", {})
    yield f"ID:\t\t\t{node['ID']}"
    yield from [f"Name:\t\t\t{spec.get('Name')}"] * bool(spec.get("Name"))
    yield from _labels_shown("Labels:", spec.get("Labels"))
    yield f"Hostname:\t\t{description.get('Hostname', '')}"
    yield f"Joined at:\t\t{node['CreatedAt']}"
    if site := node.get("SwarmdSite"):
        yield f"Site:\t\t\t{site}"
    yield "Status:"
    yield f" State:\t\t\t{node['Status']['State'].title()}"
    if node["Status"].get("Message"):
        yield f" Message:\t\t{node['Status']['Message']}"
    yield f" Availability:\t\t{spec['Availability'].title()}"
    yield f" Address:\t\t{node['Status'].get('Addr', '')}"
    yield from _standing(node.get("ManagerStatus") or {})
    yield "Platform:"
    yield f" Operating System:\t{platform.get('OS', '')}"
    yield f" Architecture:\t\t{platform.get('Architecture', '')}"
    yield from _resources(description.get("Resources", {}))
    yield from _engine(description.get("Engine", {}))
    yield from _trust(description.get("TLSInfo") or {})


def _standing(manager: dict[str, Any]) -> Iterator[str]:
    if manager:
        yield "Manager Status:"
        yield f" Address:\t\t{manager.get('Addr', '')}"
        yield f" Raft Status:\t\t{str(manager.get('Reachability', '')).title()}"
        yield f" Leader:\t\t{'Yes' if manager.get('Leader') else 'No'}"


def _resources(resources: dict[str, Any]) -> Iterator[str]:
    yield "Resources:"
    yield f" CPUs:\t\t\t{resources.get('NanoCPUs', 0) / 1e9:g}"
    yield f" Memory:\t\t{resources.get('MemoryBytes', 0) / 2**30:.4g}GiB"
    generic = formatting.generic_resources(resources.get("GenericResources") or [])
    yield from [f" Generic Resources:\t{generic}"] * bool(generic)


def _engine(engine: dict[str, Any]) -> Iterator[str]:
    plugins: dict[str, list[str]] = {}
    for plugin in engine.get("Plugins") or []:
        plugins.setdefault(plugin.get("Type", ""), []).append(plugin.get("Name", ""))
    yield from ["Plugins:"] * bool(plugins)
    yield from [f" {kind}:\t\t{', '.join(sorted(plugins[kind]))}" for kind in sorted(plugins)]
    yield f"Engine Version:\t\t{engine.get('EngineVersion', '')}"
    yield from _labels_shown("Engine Labels:", engine.get("Labels"))


def _trust(tls: dict[str, Any]) -> Iterator[str]:
    if tls:
        yield "TLS Info:"
        yield " TrustRoot:"
        yield str(tls.get("TrustRoot", "")).rstrip()
        yield f" Issuer Subject:\t{tls.get('CertIssuerSubject', '')}"
        yield f" Issuer Public Key:\t{tls.get('CertIssuerPublicKey', '')}"


def _labels_shown(head: str, labels: dict[str, str] | None) -> Iterator[str]:
    yield from [head] * bool(labels)
    yield from (f" - {key}={value}" for key, value in sorted((labels or {}).items()))
