"""swarmctl swarm: init, join, join-token, set-address, update, inspect and leave."""

from typing import Any

from cli.swarmctl.client import current_client, on_unknown_endpoint
from cli.swarmctl.commands.route_settings import ROUTE_FLAGS, route_settings, update_route_settings
from cli.swarmctl.commands.swarm_keys import (
    ROLES,
    is_locking,
    join_command,
    join_token,
    print_new_swarm,
    print_unlock_key,
)
from cli.swarmctl.errors import failure
from cli.swarmctl.first_probes import probe_warnings
from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.declaration import (
    Parameter,
    argument,
    boolean,
    command,
    integer,
    option,
    repeatable,
    switch,
)
from cli.swarmctl.flags.list_flags import FORMAT
from cli.swarmctl.flags.swarm_flags import (
    ADDRESS_FLAGS,
    CERT_EXPIRY,
    ENCRYPT_HELP,
    EXTERNAL_CA,
    LISTEN_ADDR,
)
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import show_objects, show_warnings
from cli.swarmctl.traffic import update_traffic

_API_PORT = "/swarmd/access/port"
_SPEC_FIELDS = {
    "autolock": ("EncryptionConfig", "AutoLockManagers"),
    "cert_expiry": ("CAConfig", "NodeCertExpiry"),
    "dispatcher_heartbeat": ("Dispatcher", "HeartbeatPeriod"),
    "max_snapshots": ("Raft", "KeepOldSnapshots"),
    "snapshot_interval": ("Raft", "SnapshotInterval"),
    "task_history_limit": ("Orchestration", "TaskHistoryRetentionLimit"),
}
"""The field of the spec that each flag sets."""
_NOT_CONFIGURABLE = ("max_snapshots", "snapshot_interval")
_OF_A_NEW_SWARM = (
    "cert_expiry",
    "data_path_port",
    "default_addr_pool",
    "default_addr_pool_mask_length",
    "dispatcher_heartbeat",
    "task_history_limit",
)
_SAME_AS_OMITTED = {
    "autolock": (False, 'run "swarmctl swarm update --autolock=false"'),
    "availability": ("active", 'run "swarmctl node update --availability active NODE"'),
    "listen_addr": (LISTEN_ADDR.default, "to reset the address, use --listen-addr 0.0.0.0"),
}
"""Values that the daemon cannot tell from an omitted flag, and what to do instead."""
_INIT_DEFAULTS: dict[str, Any] = {
    "availability": "active",
    "listen_addr": LISTEN_ADDR.default,
    "data_path_port": 0,
    "default_addr_pool_mask_length": 24,
    "dispatcher_heartbeat": 5 * arguments.NANO,
    "task_history_limit": 5,
}
"""Applied by ``init`` and not declared, so that it can tell which flags were given."""
_SPEC_FLAGS = (
    option(
        "--dispatcher-heartbeat DURATION",
        "Dispatcher heartbeat period (initially 5s)",
        read=arguments.duration,
    ),
    option("--task-history-limit N", "Task history retention limit (initially 5)", read=integer()),
    option("--max-snapshots N", "Accepted for compatibility; has no effect", read=integer(0)),
    option("--snapshot-interval N", "Accepted for compatibility; has no effect", read=integer(0)),
    CERT_EXPIRY,
    EXTERNAL_CA,
)


def _without_default(flag: Parameter) -> Parameter:
    """Leaves a flag's default to ``_INIT_DEFAULTS``, but still shows it in help."""
    if flag.name not in _INIT_DEFAULTS:
        return flag
    return flag._replace(default=None, help=f"{flag.help} (default {flag.default})")


def _yes_or_no(text: str) -> bool:
    word = text.strip().lower()
    return word in ("yes", "y", "on") or (word not in ("no", "n", "off", "") and boolean(word))


@command(
    *map(_without_default, (*ADDRESS_FLAGS, LISTEN_ADDR)),
    *_SPEC_FLAGS,
    option(
        "--data-path-port PORT",
        "Port number to use for data path traffic (default 4789)",
        read=integer(),
    ),
    repeatable("--default-addr-pool CIDR", "Default address pool in CIDR format"),
    option(
        "--default-addr-pool-mask-length N",
        "Default address pool subnet mask length (default 24)",
        read=integer(),
    ),
    switch(
        "--autolock",
        "Enable manager autolocking (requiring an unlock key to start a stopped manager)",
        default=None,
    ),
    switch("--encrypt-traffic", ENCRYPT_HELP),
    switch("--force-new-cluster", "Force create a new cluster from current state"),
)
def init(**flags: Any) -> None:  # noqa: ANN401 - the options
    """Initialize a swarm."""
    given = flags | {name: value for name, value in _INIT_DEFAULTS.items() if flags[name] is None}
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
        "Spec": _with_flags({"Raft": {}}, given | {"autolock": given["autolock"] or None}),
    }
    if given["encrypt_traffic"]:
        body["SwarmdEncryptTraffic"] = True
    client = current_client()
    node_id = client.post("/swarm/init", body)
    _warn_about_flags(flags, _NOT_CONFIGURABLE, "swarmd's Raft snapshots are not configurable")
    if given["force_new_cluster"]:
        _warn_about_kept_settings(flags)
    print_new_swarm(client, "initialized", node_id)
    if given["autolock"]:
        print_unlock_key(client)
    # An older daemon ignores the field, and a forced cluster keeps its setting.
    if given["encrypt_traffic"] and not client.get("/swarm").get("SwarmdEncryptTraffic"):
        raise failure("the traffic is not encrypted: run `swarmctl swarm update --encrypt-traffic`")


def _warn_about_kept_settings(flags: dict[str, Any]) -> None:
    """Warns about the flags that ``--force-new-cluster`` does not apply."""
    _warn_about_flags(flags, _OF_A_NEW_SWARM, "--force-new-cluster keeps the swarm's settings")
    for name, (value, instead) in _SAME_AS_OMITTED.items():
        if flags[name] == value:
            flag = f"--{name.replace('_', '-')}={str(value).lower()}"
            echo(f"WARNING: {flag} has no effect with --force-new-cluster: {instead}", err=True)


def _warn_about_flags(given: dict[str, Any], names: tuple[str, ...], reason: str) -> None:
    """Warns about those of these flags that are on the command line."""
    for name in names:
        if given[name] not in (None, ()):
            echo(f"WARNING: --{name.replace('_', '-')} has no effect: {reason}", err=True)


def _with_flags(spec: dict[str, Any], given: dict[str, Any]) -> dict[str, Any]:
    """A copy of the swarm's spec with the fields of the given flags."""
    spec = dict(spec)
    for name, (part, key) in _SPEC_FIELDS.items():
        if given[name] is not None:
            spec[part] = {**spec.get(part, {}), key: given[name]}
    return spec


@command(
    argument("remote", "HOST:PORT"),
    option("--token TOKEN", "Token for entry into the swarm", default=""),
    LISTEN_ADDR,
    *ADDRESS_FLAGS,
)
def join(remote: str, token: str, **given: str) -> None:
    """Join a swarm as a node and/or manager."""
    client = current_client()
    response = client.post(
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
    echo(f"This node joined a swarm as a {'manager' if is_manager else 'worker'}.")
    show_warnings(response)
    show_warnings({"Warnings": probe_warnings(client)})


@command(
    option("--advertise-addr ADDRESS[:PORT]", "Advertised address or interface", default=""),
    option("--data-path-addr ADDRESS", "Address or interface for data path traffic", default=""),
    option("--listen-addr ADDRESS[:PORT]", "Listen address or interface", default=""),
    repeatable("--manager HOST[:PORT]", "New address of a manager that this node cannot find"),
)
def set_address(manager: tuple[str, ...], **given: str) -> None:
    """Change the addresses of this node."""
    if not manager and not any(given.values()):
        raise failure("specify --advertise-addr, --data-path-addr, --listen-addr or --manager")
    body = {
        "AdvertiseAddr": given["advertise_addr"],
        "DataPathAddr": given["data_path_addr"],
        "ListenAddr": given["listen_addr"],
        "Managers": list(manager),
    }
    address = current_client().post("/swarmd/addresses", body)["NodeAddr"]
    echo(f"This node advertises {address}. Check the result with `swarmctl status` on a manager.")


@command(
    argument("role", "worker|manager", choices=tuple(ROLES)),
    switch("-q --quiet", "Only display token"),
    switch("--rotate", "Rotate join token"),
)
def join_token_(role: str, *, quiet: bool, rotate: bool) -> None:
    """Manage join tokens."""
    client = current_client()
    if rotate:
        swarm = client.get("/swarm")
        flag = {f"rotate{ROLES[role]}Token": "true"}
        version = str(swarm["Version"]["Index"])
        client.post("/swarm/update", swarm["Spec"], version=version, **flag)
        if not quiet:
            echo(f"Successfully rotated {role} join token.\n")
    echo(join_token(client, role) if quiet else join_command(client, role))


@command(switch("-f --force", "Force this node to leave the swarm, ignoring warnings"))
def leave(*, force: bool) -> None:
    """Leave the swarm."""
    current_client().post("/swarm/leave", **({"force": "1"} if force else {}))
    echo("Node left the swarm.")


@command(FORMAT)
def inspect(format_: str | None) -> None:
    """Display detailed information on the swarm."""
    show_objects([current_client().get("/swarm")], format_=format_)


@command(
    option(
        "--autolock [true|false]",
        "Change manager autolocking setting",
        read=_yes_or_no,
        implied="true",
    ),
    *_SPEC_FLAGS,
    option(
        "--api-port PORT",
        "Port on which managers accept credentials; 0 closes it",
        read=integer(0, 65535),
    ),
    repeatable(
        "--api-name NAME", "Add a DNS name or IP address under which clients reach that port"
    ),
    repeatable("--api-name-rm NAME", "Remove a name of the API port"),
    option("--encrypt-traffic [true|false]", ENCRYPT_HELP, read=boolean, implied="true"),
    option(
        "--prefer-nearby [true|false]",
        "Keep tasks and requests near their data if hosts are far apart",
        read=boolean,
        implied="true",
    ),
    *ROUTE_FLAGS,
)
def update(**given: Any) -> None:  # noqa: ANN401 - the options
    """Update the swarm."""
    client, routes = current_client(), route_settings(given)
    traffic = {"encrypt": given["encrypt_traffic"], "prefer_nearby": given["prefer_nearby"]}
    has_traffic = any(value is not None for value in traffic.values())
    before = client.get("/swarm")
    api = _api_settings(given["api_port"], given["api_name"], given["api_name_rm"])
    spec = _with_flags(before["Spec"], given)
    if routes:  # first, since it is the most likely to be refused
        update_route_settings(routes, yes=given["yes"])
    if not (api or routes or has_traffic) or spec != before["Spec"]:
        client.post("/swarm/update", spec, version=str(before["Version"]["Index"]))
    if given["autolock"] and not is_locking(before) and (api or has_traffic):
        print_unlock_key(client)  # before a request that can fail, or close this client's port
    if has_traffic:
        update_traffic(client, **traffic)
    if api:
        show_warnings(client.post(_API_PORT, api))
    _warn_about_flags(given, _NOT_CONFIGURABLE, "swarmd's Raft snapshots are not configurable")
    echo("Swarm updated.")
    if given["autolock"] and not is_locking(before) and not (api or has_traffic):
        print_unlock_key(client)


def _api_settings(
    port: int | None, added: tuple[str, ...], removed: tuple[str, ...]
) -> dict[str, Any]:
    """The request that changes the API port; empty if none of its flags is given."""
    if port is None and not added and not removed:
        return {}
    with on_unknown_endpoint("this daemon has no API port: upgrade all managers"):
        names = current_client().get(_API_PORT)["Names"]
    for name in dict.fromkeys(one.lower().removesuffix(".").strip("[]") for one in removed):
        if name not in names:
            raise failure(f"{name} is not a name of the API port: see `swarmctl access port`")
        names.remove(name)
    settings: dict[str, Any] = {} if port is None else {"Port": port}
    return settings | ({"Names": [*names, *added]} if added or removed else {})
