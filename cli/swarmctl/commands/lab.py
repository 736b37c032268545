"""swarmctl lab: a multi-host cluster on this machine, for testing and fault injection."""

import re
import sys
from collections.abc import Callable, Iterator, Mapping
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from cli.lab import lab as labs
from cli.lab.conditions import HOME, NO_NAT, ONE_TO_ONE, RENTED, RENTED_DISK_BYTES, Conditions
from cli.lab.host import Host, Power, follow, last_lines
from cli.lab.lab import Lab, enter, need_root
from cli.lab.lab_files import HOSTS_MAX, SWITCH, Plan, Records
from cli.swarmctl.errors import CommandError, wrong_usage
from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.arguments import existing_file
from cli.swarmctl.flags.declaration import argument, command, integer, option, switch
from cli.swarmctl.flags.list_flags import FORMAT, QUIET
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import show_list
from common.errors import UnavailableError
from common.system.stopwatch import Stopwatch
from common.text import numbers

DEFAULT_NAME = "lab"
_COLUMNS = {
    "Lab": "LAB",
    "Host": "HOST",
    "Address": "ADDRESS",
    "State": "STATE",
    "Node": "NODE",
    "ManagerStatus": "MANAGER STATUS",
    "Namespace": "NAMESPACE",
}


_NAME = option("--name NAME", "Name of the lab", default=DEFAULT_NAME)
_NAT = option("--nat", "Router in front of the host", choices=(NO_NAT, ONE_TO_ONE, HOME))
_HOSTS = argument("hosts", "HOST...")


def _percent(text: str) -> float:
    if not re.fullmatch(r"[0-9]+(\.[0-9]+)?%?", text):
        raise ValueError(f"invalid percentage {text!r}: use a number, such as 0.5%")
    return float(text.removesuffix("%"))


def _bit_rate(text: str) -> int:
    number = text.lower().removesuffix("bit")
    rate = numbers.size_bytes(number, base=1000)
    if rate is None or (rate and number == text.lower()):
        raise ValueError(f"invalid rate {text!r}: use a number with kbit or mbit")
    return rate


def _byte_rate(text: str) -> int:
    if (rate := numbers.size_bytes(text, base=1000)) is None:
        raise ValueError(f"invalid rate {text!r}: use the bytes per second, such as 200MB")
    return rate


def _offset(text: str) -> float:
    return -numbers.seconds(text[1:]) if text.startswith("-") else numbers.seconds(text)


_CONDITIONS = (
    option("--delay DURATION", "Round-trip time to other hosts", to="delay_seconds", read=numbers.seconds),
    option("--loss PERCENT", "Packet loss to and from other hosts", to="loss_percent", read=_percent),
    option("--rate RATE", "Bandwidth to and from other hosts, such as 100mbit", to="bits_per_second", read=_bit_rate),
    option("--path-mtu BYTES", "MTU of the path to other hosts; interfaces keep 1500", read=integer(0)),
    switch("--drop-fragments", "Drop IP fragments on that path", to="drops_fragments", default=None),
    switch("--drop-icmp", "Send no ICMP error for a packet above the path MTU", to="drops_icmp", default=None),
    option("--clock OFFSET", "Offset of swarmd's wall clock, such as +2m or -1h", to="clock_seconds", read=_offset),
    option("--memory SIZE", "Memory for swarmd and its containers together", to="memory_bytes", read=arguments.size),
    option("--disk-rate SIZE", "Disk throughput per second, such as 50MB", to="disk_bytes_per_second", read=_byte_rate),
)  # fmt: skip
"""Each sets the field of ``Conditions`` of its name."""


def _with_flags(base: Conditions, flags: Mapping[str, Any]) -> Conditions:
    given = {name: value for name, value in flags.items() if value is not None}
    return Conditions(**asdict(base) | given)


@command()
def setup() -> None:
    """Manage a multi-host test cluster on this machine.

    Each host is a network namespace with its own swarmd, directories and hostname. Failures can be injected.
    """
    need_root()


def _records() -> Records:
    return Records(on_wait=lambda text: echo(text, err=True))


# ------------------------------------------------------------------------------------ up and down


@command(
    _NAME,
    option(
        "--managers N",
        "Number of managers, named m1, m2, ...",
        read=integer(1, HOSTS_MAX),
        default=3,
    ),
    option(
        "--workers N", "Number of workers, named w1, w2, ...", read=integer(0, HOSTS_MAX), default=3
    ),
    option(
        "--dispatcher-heartbeat DURATION",
        "Dispatcher heartbeat period",
        to="period",
        read=arguments.duration,
        default="5s",
    ),
    option(
        "--disk SIZE",
        "Give each host a disk of this size, which loses unflushed writes when the host is killed",
        read=arguments.size,
    ),
    switch(
        "--rented",
        "Emulate small rented servers: --delay 30ms --rate 100mbit --path-mtu 1400 --memory 1g --disk 20g "
        "--disk-rate 200MB",
    ),
    *_CONDITIONS,
    _NAT._replace(help="Router in front of each worker"),
    switch("--encrypt-traffic", "Send all overlay traffic through WireGuard"),
    option(
        "-l --log-level",
        "Logging level of each swarmd",
        choices=("debug", "info", "warn", "error"),
        default="info",
    ),
    switch("-q --quiet", "Only display errors"),
)
def up(  # noqa: PLR0913 - one for each flag
    name: str,
    managers: int,
    workers: int,
    period: int,
    disk: int | None,
    log_level: str,
    *,
    quiet: bool,
    rented: bool,
    encrypt_traffic: bool,
    **flags: object,
) -> None:
    """Create a lab, and wait until all its nodes are ready."""
    watch = Stopwatch()
    began = watch.read()

    def tell(text: str) -> None:
        if not quiet:
            echo(f"[{watch.read() - began:5.1f} s] {text}")

    wanted = Plan(
        name=name,
        managers=managers,
        workers=workers,
        network="",
        log_level=log_level,
        disk_bytes=RENTED_DISK_BYTES if rented and disk is None else disk,
        encrypts_traffic=encrypt_traffic,
    )
    conditions = _with_flags(RENTED if rented else Conditions(), flags)
    of_managers = dict.fromkeys(wanted.manager_names, replace(conditions, nat=NO_NAT))
    wanted = replace(
        wanted, conditions=of_managers | dict.fromkeys(wanted.worker_names, conditions)
    )
    labs.up(_records(), wanted, tell, {"Dispatcher": {"HeartbeatPeriod": period}})
    count = managers + workers
    tell(f"lab {name} is up: {count} {'node is' if count == 1 else 'nodes are'} Ready")
    if not quiet:
        echo(_what_next(name))


def _what_next(name: str) -> str:
    flag = "" if name == DEFAULT_NAME else f" --name {name}"
    return f"""
    swarmctl lab ls{flag}
    swarmctl lab exec{flag} m1 -- swarmctl node ls
    swarmctl lab exec{flag} m1 -- swarmctl service create --name hello --replicas 3 --publish 8080:80 hello:1
    swarmctl lab kill{flag} m1
    swarmctl lab down{flag}"""


@command(_NAME)
def down(name: str) -> None:
    """Remove a lab completely, whatever its state."""
    labs.down(_records(), name)


# ------------------------------------------------------------------------------------------ state


@command(
    option("--name NAME", "Only list this lab"),
    FORMAT,
    QUIET._replace(help="Only display host names"),
)
def ls(name: str | None, format_: str | None, *, quiet: bool) -> None:
    """List labs, their hosts and their state."""
    records = _records()
    rows: list[dict[str, str]] = []
    for each in [name] if name else records.names():
        plan = records.read(each)
        rows += _rows(Lab(plan, records))
        if not plan.is_complete:
            echo(
                f"lab {each} is not complete: it is still being created, or its creation was interrupted "
                f"(to remove it, run swarmctl lab down --name {each})",
                err=True,
            )
    more = {"Conditions": "CONDITIONS"} if any(row["Conditions"] for row in rows) else {}
    show_list(rows, _COLUMNS | more, format_=format_, quiet=quiet, key="Host")


def _rows(lab: Lab) -> Iterator[dict[str, str]]:
    powers, cuts = lab.powers(), lab.cuts()
    nodes = lab.nodes(powers)
    for name, host in lab.hosts.items():
        node = nodes.get(name, {})
        yield {
            "Lab": lab.plan.name,
            "Host": name,
            "Address": host.address,
            "State": ", ".join([powers[name], *cuts.of(name)]),
            "Node": str(node.get("Status", {}).get("State", "")).capitalize(),
            "ManagerStatus": _standing(node.get("ManagerStatus") or {}),
            "Namespace": host.name,
            "Socket": host.socket,
            "Network": lab.plan.network,
            "Conditions": ", ".join(host.conditions.describe()),
        }


def _standing(status: Mapping[str, Any]) -> str:
    if status.get("Leader"):
        return "Leader"
    return str(status.get("Reachability", "")).capitalize()


@command(
    argument("host"),
    _NAME,
    switch("-f --follow", "Follow log output", to="follows"),
    option(
        "-n --tail LINES",
        "Number of lines to show from the end of the logs",
        to="lines",
        read=integer(0),
    ),
)
def logs(name: str, host: str, lines: int | None, *, follows: bool) -> None:
    """Fetch the logs of a host's swarmd."""
    path = _lab(name).host(host).log
    try:
        for piece in (follow if follows else last_lines)(path, lines):
            sys.stdout.buffer.write(piece)
            sys.stdout.buffer.flush()
    except FileNotFoundError:
        raise UnavailableError(f"{host} has no log yet") from None


def _lab(name: str) -> Lab:
    records = _records()
    return Lab(records.read(name), records)


# ------------------------------------------------------------------------------------------- exec


@command(argument("host"), argument("words", "-- COMMAND..."), _NAME, stops_at_argument=True)
def exec_(name: str, host: str, words: tuple[str, ...]) -> None:
    """Run a command on a host.

    The command runs in the host's network namespace, where docker and swarmctl connect to the host's swarmd. Its
    input, output, terminal and exit code are passed through.
    """
    words = words[1:] if words[:1] == ("--",) else words
    if not words:
        raise wrong_usage("missing command: use swarmctl lab exec HOST -- COMMAND...")
    raise CommandError(exit_code=enter(_lab(name).host(host), words))


@command(argument("file", read=existing_file), argument("hosts", "[HOST...]"), _NAME)
def load(name: str, file: Path, hosts: tuple[str, ...]) -> None:
    """Load images from an archive on hosts (default: all running hosts).

    FILE is the output of docker save, or an OCI layout.
    """
    _lab(name).load(file, hosts)


# ----------------------------------------------------------------------------------------- faults


@command(
    _HOSTS,
    _NAME,
    *_CONDITIONS,
    _NAT,
    switch("--reset", "Remove all conditions that are not given"),
)
def set_(name: str, hosts: tuple[str, ...], *, reset: bool, **flags: object) -> None:
    """Change the network, clock, memory or disk conditions of hosts.

    The value 0 removes a limit. A change of --memory or --nat, and a host's first --clock, restart its swarmd.
    """
    if not reset and all(value is None for value in flags.values()):
        raise wrong_usage("nothing to change: give a condition, such as --delay 30ms, or --reset")
    records = _records()
    with records.exclusive(name) as plan:
        Lab(plan, records).change_conditions(
            hosts,
            lambda present: _with_flags(Conditions() if reset else present, flags),
            lambda text: echo(text, err=True),
        )


def _to_each(name: str, hosts: tuple[str, ...], act: Callable[[Host], object]) -> None:
    records = _records()
    Lab(records.read(name), records).choose(hosts)
    with records.shared(name, hosts) as plan:
        Lab(plan, records).to_each(hosts, act)


@command(_HOSTS, _NAME, switch("--daemon", "Kill only swarmd; containers keep running"))
def kill(name: str, hosts: tuple[str, ...], *, daemon: bool) -> None:
    """Simulate a power failure on hosts.

    All processes on the hosts are killed, and their runtime state is lost. In a lab with --disk, so is
    everything that was not flushed.
    """
    _to_each(name, hosts, Host.kill_daemon if daemon else Host.power_cut)


@command(_HOSTS, _NAME)
def start(name: str, hosts: tuple[str, ...]) -> None:
    """Start swarmd on hosts, and wait until its API responds.

    Hosts that are powered off are booted first.
    """
    _boot(name, hosts)


def _boot(
    name: str, hosts: tuple[str, ...], before: Callable[[Host], object] | None = None
) -> None:
    records = _records()
    Lab(records.read(name), records).choose(hosts)
    with records.shared(name, [SWITCH]) as plan:
        Lab(plan, records).recreate_switch()
    with records.shared(name, hosts) as plan:
        lab = Lab(plan, records)
        if before is not None:
            lab.to_each(hosts, before)
        lab.boot(hosts)


@command(_HOSTS, _NAME)
def stop(name: str, hosts: tuple[str, ...]) -> None:
    """Stop swarmd on hosts; containers keep running."""
    _to_each(name, hosts, Host.stop)


@command(_HOSTS, _NAME)
def restart(name: str, hosts: tuple[str, ...]) -> None:
    """Restart swarmd on hosts; containers keep running."""
    _boot(name, hosts, Host.stop)


@command(_HOSTS, _NAME)
def pause(name: str, hosts: tuple[str, ...]) -> None:
    """Freeze swarmd on hosts.

    Its connections stay open, and containers keep running.
    """
    _to_each(name, hosts, _must_run(Host.pause))


@command(_HOSTS, _NAME)
def resume(name: str, hosts: tuple[str, ...]) -> None:
    """Resume swarmd on paused hosts."""
    _to_each(name, hosts, _must_run(Host.resume))


def _must_run(act: Callable[[Host], object]) -> Callable[[Host], object]:
    def checked(host: Host) -> None:
        if (power := host.power()) in (Power.OFF, Power.STOPPED):
            raise UnavailableError(
                f"{host.hostname} is {power}", hint=f"swarmctl lab start {host.hostname}"
            )
        act(host)

    return checked


@command(
    argument("host"),
    _NAME,
    option("--from HOST", "Partition it from this host only", to="from_"),
    switch("--one-way", "Drop only the packets that the host sends"),
)
def cut(name: str, host: str, from_: str | None, *, one_way: bool) -> None:
    """Partition a host from the other hosts.

    Packets are dropped; connections stay open.
    """
    records = _records()
    lab = Lab(records.read(name), records)
    lab.host(host)
    with records.shared(name, []):
        labs.cut(lab, host, from_=from_, one_way=one_way)


@command(_HOSTS, _NAME)
def heal(name: str, hosts: tuple[str, ...]) -> None:
    """Remove all network partitions of hosts."""
    records = _records()
    Lab(records.read(name), records).choose(hosts)
    with records.shared(name, hosts) as plan:
        lab = Lab(plan, records)
        lab.need_switch()
        for host in hosts:
            lab.heal(host)
