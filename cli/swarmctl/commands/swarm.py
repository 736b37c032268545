"""swarmctl swarm: init, join, join-token, update, inspect and leave."""

from typing import Any

import click

from cli.swarmctl.client import current_client
from cli.swarmctl.commands.swarm_ca import command as ca
from cli.swarmctl.commands.swarm_keys import (
    ROLES,
    is_locking,
    join_command,
    join_token,
    print_new_swarm,
    print_unlock_key,
    unlock,
    unlock_key,
)
from cli.swarmctl.commands.swarm_snapshot import command as snapshot
from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.command_line import Group, not_yet
from cli.swarmctl.flags.filters import format_option
from cli.swarmctl.flags.flag_options import Number, choice
from cli.swarmctl.output.table import show_objects

_SPEC_FIELDS = {
    "autolock": ("EncryptionConfig", "AutoLockManagers"),
    "cert_expiry": ("CAConfig", "NodeCertExpiry"),
    "dispatcher_heartbeat": ("Dispatcher", "HeartbeatPeriod"),
    "max_snapshots": ("Raft", "KeepOldSnapshots"),
    "snapshot_interval": ("Raft", "SnapshotInterval"),
    "task_history_limit": ("Orchestration", "TaskHistoryRetentionLimit"),
}
"""The field of the spec that each flag of ``swarm update`` sets."""
_DURATIONS = frozenset({"cert_expiry", "dispatcher_heartbeat"})
_NOT_CONFIGURABLE = ("max_snapshots", "snapshot_interval")
_OF_A_NEW_SWARM = (
    "autolock",
    "cert_expiry",
    "data_path_port",
    "default_addr_pool",
    "default_addr_pool_mask_length",
    "dispatcher_heartbeat",
    "task_history_limit",
)


@click.group(cls=Group)
def command() -> None:
    """Manage Swarm."""


@command.command()
@click.option(
    "--advertise-addr",
    metavar="ADDRESS",
    default="",
    help="advertised address (format: ADDRESS[:PORT])",
)
@click.option(
    "--listen-addr",
    metavar="ADDRESS",
    default="0.0.0.0:2377",
    help="listen address (0.0.0.0:2377)",
)
@click.option("--availability", type=choice("active", "pause", "drain"), default="active")
@click.option(
    "--data-path-port",
    type=Number(),
    default=0,
    help="port number to use for data path traffic (4789)",
)
@click.option(
    "--default-addr-pool", multiple=True, metavar="CIDR", help="default address pool in CIDR format"
)
@click.option(
    "--default-addr-pool-mask-length",
    type=Number(),
    default=24,
    help="default address pool subnet mask length (24)",
)
@click.option(
    "--task-history-limit", type=Number(), default=5, help="task history retention limit (5)"
)
@click.option(
    "--dispatcher-heartbeat",
    default="5s",
    metavar="DURATION",
    help="dispatcher heartbeat period (5s)",
)
@click.option("--cert-expiry", metavar="DURATION", help="validity period for node certificates")
@click.option(
    "--data-path-addr",
    default="",
    metavar="ADDRESS",
    help="address or interface to use for data path traffic",
)
@click.option(
    "--snapshot-interval", type=Number(0), help="accepted for compatibility; has no effect"
)
@click.option("--max-snapshots", type=Number(0), help="accepted for compatibility; has no effect")
@click.option(
    "--autolock",
    is_flag=True,
    help="enable manager autolocking (requiring an unlock key to start a stopped manager)",
)
@click.option(
    "--force-new-cluster", is_flag=True, help="force create a new cluster from current state"
)
def init(**given: Any) -> None:  # noqa: ANN401 - click passes the options by name
    """Initialize a swarm."""
    pools = [pool for text in given["default_addr_pool"] for pool in text.split(",")]
    body = {
        "ListenAddr": given["listen_addr"],
        "AdvertiseAddr": given["advertise_addr"],
        "Availability": given["availability"],
        "DataPathAddr": given["data_path_addr"],
        "DataPathPort": given["data_path_port"],
        "DefaultAddrPool": pools,
        "SubnetSize": given["default_addr_pool_mask_length"],
        "ForceNewCluster": given["force_new_cluster"],
        "Spec": _spec(given),
    }
    client = current_client()
    node_id = client.post("/swarm/init", body)
    _warn_about_flags(_NOT_CONFIGURABLE, "swarmd's Raft snapshots are not configurable")
    if given["force_new_cluster"]:
        _warn_about_flags(_OF_A_NEW_SWARM, "--force-new-cluster keeps the swarm's settings")
    print_new_swarm(client, "initialized", node_id)
    if given["autolock"] and not given["force_new_cluster"]:
        print_unlock_key(client)


command.commands["init"].params.append(not_yet("--external-ca", "external certificate authorities"))


def _warn_about_flags(names: tuple[str, ...], reason: str) -> None:
    """Warns about those of these flags that are on the command line."""
    context = click.get_current_context()
    for name in names:
        if context.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE:
            click.echo(f"WARNING: --{name.replace('_', '-')} has no effect: {reason}", err=True)


def _spec(given: dict[str, Any]) -> dict[str, Any]:
    raft = {"SnapshotInterval": "snapshot_interval", "KeepOldSnapshots": "max_snapshots"}
    spec: dict[str, Any] = {
        "Orchestration": {"TaskHistoryRetentionLimit": given["task_history_limit"]},
        "Dispatcher": {"HeartbeatPeriod": _duration(given, "dispatcher_heartbeat")},
        "Raft": {key: given[name] for key, name in raft.items() if given[name] is not None},
    }
    if given["cert_expiry"]:
        spec["CAConfig"] = {"NodeCertExpiry": _duration(given, "cert_expiry")}
    if given["autolock"]:
        spec["EncryptionConfig"] = {"AutoLockManagers": True}
    return spec


def _duration(given: dict[str, Any], name: str) -> int:
    try:
        return arguments.duration(given[name])
    except ValueError as error:
        flag = f"--{name.replace('_', '-')}"
        raise click.BadParameter(str(error), param_hint=flag) from None


@command.command()
@click.argument("remote", metavar="HOST:PORT")
@click.option("--token", default="", help="token for entry into the swarm")
@click.option(
    "--advertise-addr",
    metavar="ADDRESS",
    default="",
    help="advertised address (format: ADDRESS[:PORT])",
)
@click.option(
    "--listen-addr",
    metavar="ADDRESS",
    default="0.0.0.0:2377",
    help="listen address (0.0.0.0:2377)",
)
@click.option(
    "--data-path-addr",
    default="",
    metavar="ADDRESS",
    help="address or interface to use for data path traffic",
)
@click.option("--availability", type=choice("active", "pause", "drain"), default="active")
def join(remote: str, token: str, **given: str) -> None:
    """Join a swarm as a node and/or manager."""
    client = current_client()
    client.post(
        "/swarm/join",
        {
            "ListenAddr": given["listen_addr"],
            "AdvertiseAddr": given["advertise_addr"],
            "DataPathAddr": given["data_path_addr"],
            "RemoteAddrs": [remote],
            "JoinToken": token,
            "Availability": given["availability"],
        },
    )
    is_manager = (client.get("/info").get("Swarm") or {}).get("ControlAvailable")
    click.echo(f"This node joined a swarm as a {'manager' if is_manager else 'worker'}.")


@command.command("join-token")
@click.argument("role", type=choice(*ROLES))
@click.option("-q", "--quiet", is_flag=True, help="only display token")
@click.option("--rotate", is_flag=True, help="rotate join token")
def show_join_token(role: str, *, quiet: bool, rotate: bool) -> None:
    """Manage join tokens."""
    client = current_client()
    if rotate:
        swarm = client.get("/swarm")
        flag = {f"rotate{ROLES[role]}Token": "true"}
        version = str(swarm["Version"]["Index"])
        client.post("/swarm/update", swarm["Spec"], version=version, **flag)
        if not quiet:
            click.echo(f"Successfully rotated {role} join token.\n")
    click.echo(join_token(client, role) if quiet else join_command(client, role))


@command.command()
@click.option(
    "-f", "--force", is_flag=True, help="force this node to leave the swarm, ignoring warnings"
)
def leave(*, force: bool) -> None:
    """Leave the swarm."""
    current_client().post("/swarm/leave", **({"force": "1"} if force else {}))
    click.echo("Node left the swarm.")


@command.command()
@format_option()
def inspect(format_: str | None) -> None:
    """Display detailed information on the swarm."""
    show_objects([current_client().get("/swarm")], format_=format_)


command.add_command(ca)
command.add_command(snapshot)
command.add_command(unlock)
command.add_command(unlock_key)


@command.command()
@click.option(
    "--autolock",
    type=bool,
    is_flag=False,
    flag_value="true",
    help="change manager autolocking setting (true|false)",
)
@click.option("--cert-expiry", metavar="DURATION", help="validity period for node certificates")
@click.option("--dispatcher-heartbeat", metavar="DURATION", help="dispatcher heartbeat period")
@click.option("--max-snapshots", type=Number(0), help="accepted for compatibility; has no effect")
@click.option(
    "--snapshot-interval", type=Number(0), help="accepted for compatibility; has no effect"
)
@click.option("--task-history-limit", type=Number(), help="task history retention limit")
def update(**given: Any) -> None:  # noqa: ANN401 - click passes the options by name
    """Update the swarm."""
    client = current_client()
    before = client.get("/swarm")
    spec = {
        key: dict(value) if isinstance(value, dict) else value
        for key, value in before["Spec"].items()
    }
    for name, (part, key) in _SPEC_FIELDS.items():
        if given[name] is not None:
            value = _duration(given, name) if name in _DURATIONS else given[name]
            spec.setdefault(part, {})[key] = value
    client.post("/swarm/update", spec, version=str(before["Version"]["Index"]))
    _warn_about_flags(_NOT_CONFIGURABLE, "swarmd's Raft snapshots are not configurable")
    click.echo("Swarm updated.")
    if given["autolock"] and not is_locking(before):
        print_unlock_key(client)


update.params.append(not_yet("--external-ca", "external certificate authorities"))
