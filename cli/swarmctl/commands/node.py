"""swarmctl node: the nodes of the swarm."""

from collections.abc import Iterable, Iterator
from typing import Any

import click

from cli.swarmctl.client import current_client
from cli.swarmctl.commands import node_lists
from cli.swarmctl.commands.node_drain import DrainWait
from cli.swarmctl.commands.node_lists import node_id
from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.command_line import Group, as_click
from cli.swarmctl.flags.flag_options import choice
from cli.swarmctl.output import formatting
from cli.swarmctl.output.table import each, exit_on_failure, inspect_each, show_warnings
from common.labels.table import DRAIN_DEADLINE
from common.services import volume_labels


@click.group(cls=Group)
def command() -> None:
    """Manage Swarm nodes."""


for found in (node_lists.ls, node_lists.ps):
    command.add_command(as_click(found))


@command.command()
@click.argument("nodes", nargs=-1, required=True, metavar="self|NODE...")
@click.option("-f", "--format", "format_", metavar="FORMAT", help="json or a Go template")
@click.option("--pretty", is_flag=True, help="readable text")
def inspect(nodes: tuple[str, ...], format_: str | None, *, pretty: bool) -> None:
    """Display detailed information on one or more nodes."""
    inspect_each(
        nodes,
        lambda name: current_client().get(f"/nodes/{node_id(name)}"),
        format_=format_,
        pretty=_pretty if pretty else None,
    )


@command.command()
@click.argument("nodes", nargs=-1, required=True, metavar="NODE...")
def demote(nodes: tuple[str, ...]) -> None:
    """Demote one or more nodes from manager in the swarm."""
    _set_role(nodes, "worker", "Manager {} demoted in the swarm.", "Node {} is already a worker.")


@command.command()
@click.argument("nodes", nargs=-1, required=True, metavar="NODE...")
def promote(nodes: tuple[str, ...]) -> None:
    """Promote one or more nodes to manager in the swarm."""
    done = "Node {} promoted to a manager in the swarm."
    _set_role(nodes, "manager", done, "Node {} is already a manager.")


def _set_role(names: Iterable[str], role: str, done: str, already: str) -> None:
    def set_role(name: str) -> None:
        if not _change(name, {"Role": role}):
            click.echo(already.format(name))
        else:
            click.echo(done.format(name))

    _, failed = each(names, set_role)
    exit_on_failure(failed)


def _change(name: str, fields: dict[str, Any]) -> bool:
    """Updates fields of a node's spec; returns whether anything changed."""
    node = current_client().get(f"/nodes/{node_id(name)}")
    spec = {**node["Spec"], **fields}
    if spec == node["Spec"]:
        return False
    _update(node, spec)
    return True


def _update(node: dict[str, Any], spec: dict[str, Any], **more: str) -> None:
    version = str(node["Version"]["Index"])
    show_warnings(
        current_client().post(f"/nodes/{node['ID']}/update", spec, version=version, **more)
    )


@command.command()
@click.argument("node", metavar="NODE")
@click.option(
    "--availability", type=choice("active", "pause", "drain"), help="availability of the node"
)
@click.option("--role", type=choice("worker", "manager"), help="role of the node")
@click.option(
    "--label-add", multiple=True, metavar="KEY[=VALUE]", help="add or update a node label"
)
@click.option("--label-rm", multiple=True, metavar="KEY", help="remove a node label if exists")
def update(
    node: str, availability: str | None, role: str | None, **labels: tuple[str, ...]
) -> None:
    """Update a node."""
    given = {"Availability": availability, "Role": role}
    fields: dict[str, Any] = {key: value for key, value in given.items() if value}
    if labels["label_add"] or labels["label_rm"]:
        shown_labels = current_client().get(f"/nodes/{node_id(node)}")["Spec"].get("Labels") or {}
        fields["Labels"] = _labels(shown_labels, **labels)
    _change(node, fields)
    click.echo(node)


@command.command()
@click.argument("nodes", nargs=-1, required=True, metavar="NODE...")
@click.option("-d", "--detach", is_flag=True, help="do not wait until the tasks have ended")
@click.option(
    "--volumes",
    type=choice("move", "wait"),
    default="move",
    help="move volumes with their tasks (default), or stop the tasks until the node is active again",
)
@click.option(
    f"--{DRAIN_DEADLINE.flag}",
    metavar="DURATION",
    help=f"{DRAIN_DEADLINE.description}; stored as a node label ({DRAIN_DEADLINE.default})",
)
def drain(nodes: tuple[str, ...], volumes: str, deadline: str | None, *, detach: bool) -> None:
    """Move all tasks and their volumes off one or more nodes, and wait until they have none.

    Each service replaces its tasks with the parallelism and in the order of its updates.
    "node update --availability active NODE" lets it have tasks again.
    """
    moves_volumes = volumes != volume_labels.WAIT
    try:
        if deadline is not None:
            DRAIN_DEADLINE.type.parse(deadline)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint=f"--{DRAIN_DEADLINE.flag}") from None
    drained, failed = each(
        nodes, lambda name: (name, _drain(name, deadline, moves_volumes=moves_volumes))
    )
    is_unfinished = False
    for name, node in [] if detach else drained:
        if node["Status"]["State"] == "down":
            click.echo(f"{name} is drained; it is down, so its tasks stop when it reconnects")
            continue
        try:
            DrainWait(current_client(), name, node["ID"], moves_volumes=moves_volumes).run()
        except click.ClickException as error:
            error.show()
            is_unfinished = True
    exit_on_failure(failed, named=True)
    if is_unfinished:
        raise click.exceptions.Exit(1)


def _drain(name: str, deadline: str | None, *, moves_volumes: bool) -> dict[str, Any]:
    """Starts the drain; returns the node as it was before."""
    node: dict[str, Any] = current_client().get(f"/nodes/{node_id(name)}")
    labels = dict(node["Spec"].get("Labels") or {})
    if deadline is not None:
        labels[DRAIN_DEADLINE.name] = deadline
    if moves_volumes:
        labels.pop(volume_labels.DRAIN_VOLUMES, None)
    else:
        labels[volume_labels.DRAIN_VOLUMES] = volume_labels.WAIT
    spec = {**node["Spec"], "Availability": "drain", "Labels": labels}
    if moves_volumes and node["Status"]["State"] == "down":
        _update(node, spec, **{"abandon-volumes": "1"})
    elif spec != {"Labels": {}, **node["Spec"]}:
        _update(node, spec)
    return node


def _labels(
    present: dict[str, str], label_add: Iterable[str], label_rm: Iterable[str]
) -> dict[str, str]:
    try:
        added = dict(map(arguments.label, label_add))
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--label-add") from None
    missing = [key for key in label_rm if key not in present]
    if missing:
        raise click.ClickException(f"key {missing[0]} doesn't exist in node's labels")
    return {key: value for key, value in present.items() if key not in set(label_rm)} | added


@command.command()
@click.argument("nodes", nargs=-1, required=True, metavar="NODE...")
@click.option("-f", "--force", is_flag=True, help="force remove a node from the swarm")
def rm(nodes: tuple[str, ...], *, force: bool) -> None:
    """Remove one or more nodes from the swarm."""

    def remove(name: str) -> None:
        show_warnings(
            current_client().delete(f"/nodes/{name}", **({"force": "1"} if force else {}))
        )
        click.echo(name)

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
