"""The host's sysctls that containers need: the former values are recorded, and restored in the end."""

import json
import logging
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path

from common.errors import SystemFailureError
from common.system.files import replace_durably

PROC_SYS = Path("/proc/sys")
FORWARDING = "net/ipv4/ip_forward"
FORWARDING6 = "net/ipv6/conf/all/forwarding"
CONNTRACK_LIBERAL = "net/netfilter/nf_conntrack_tcp_be_liberal"
DATAGRAM_QUEUE, DATAGRAM_QUEUE_MIN = "net/unix/max_dgram_qlen", 512
MTU_PROBING = "net/ipv4/tcp_mtu_probing"
BLACK_HOLE_DETECTION = {"net/ipv4/tcp_mtu_probe_floor": "960", MTU_PROBING: "1"}
"""A TCP connection that hangs tries smaller segments, and larger ones later. An outage must not make them tiny."""
_CONF, _CONF6 = Path("net/ipv4/conf"), Path("net/ipv6/conf")
_NO_INTERFACES = frozenset(("all", "default"))
_BOOT = "kernel/random/boot_id"
"""Recorded with the values: after a reboot the host's own configuration is in force again."""
_HEED_ROUTERS, _HEED_ROUTERS_AS_ONE = "1", "2"
"""Of accept_ra: not where the kernel routes, and also there."""
_log = logging.getLogger("swarmd.network")


@dataclass(frozen=True, slots=True, kw_only=True)
class FormerForwarding:
    """The interfaces of the host, as they were before swarmd enabled forwarding."""

    routing: tuple[str, ...] = ()
    """What came from these was forwarded all the same."""
    others: tuple[str, ...] = ()


def enable_forwarding(record: Path, root: Path = PROC_SYS) -> None:
    """Lets the kernel route between interfaces. Where it does already, nothing is changed and nothing recorded."""
    if _read(root, FORWARDING) == "1":
        return
    _remember(record, former_values(root), root)
    _write(root, FORWARDING, "1")


def enable_forwarding6(record: Path, root: Path = PROC_SYS) -> None:
    """Enables IPv6 forwarding. Interfaces that accept router advertisements keep accepting them.

    Raises:
        SystemFailureError: the kernel has no IPv6.
    """
    if (known := _read(root, FORWARDING6)) is None:
        raise SystemFailureError("IPv6 is not available in this host's kernel")
    if known == "1":
        return
    former = former_values6(root)
    _remember(record, former, root)
    for name, value in former.items():
        if name.endswith("/accept_ra") and value == _HEED_ROUTERS:
            _write(root, name, _HEED_ROUTERS_AS_ONE)
    _write(root, FORWARDING6, "1")


def before(record: Path, root: Path = PROC_SYS) -> FormerForwarding | None:
    """The interfaces before swarmd enabled forwarding; None if the host forwarded already."""
    former = _recorded(record, root)
    if not former:
        return None
    settings = [name for name in former if name.endswith("/forwarding")]
    # Of IPv6 an interface's own setting lets no packet pass.
    routing = {name for name in settings if former[name] == "1" and FORWARDING6 not in former}
    return FormerForwarding(routing=_interfaces(routing), others=_interfaces({*settings} - routing))


def accept_out_of_window_packets(record: Path, root: Path = PROC_SYS) -> None:
    """Has connection tracking accept TCP packets outside of the window, and so translate them.

    Otherwise the client of a published port would get such a packet from the container's own address, and reset the
    connection. To be called after the first rule that uses connection tracking: the sysctl appears with it.
    """
    former = _read(root, CONNTRACK_LIBERAL)
    if former is None or former == "1":
        return
    _remember(record, {CONNTRACK_LIBERAL: former}, root)
    _write(root, CONNTRACK_LIBERAL, "1")


def lengthen_datagram_queues(record: Path, root: Path = PROC_SYS) -> None:
    """Raises the limit for new Unix sockets as systemd does. With the kernel's 10, a router loses log lines."""
    try:
        former = _read(root, DATAGRAM_QUEUE)
        if former is not None and int(former) < DATAGRAM_QUEUE_MIN:
            _remember(record, {DATAGRAM_QUEUE: former}, root)
            _write(root, DATAGRAM_QUEUE, str(DATAGRAM_QUEUE_MIN))
    except OSError as error:
        _log.warning("the log of requests will lose lines in bursts", extra={"reason": error})


def detect_black_holes(record: Path, root: Path = PROC_SYS) -> None:
    """Keeps the host's own connections, such as those of its router, alive on a narrow path without ICMP."""
    try:
        if _read(root, MTU_PROBING) == "0":
            _remember(
                record, {name: _read(root, name) or "" for name in BLACK_HOLE_DETECTION}, root
            )
            for name, value in BLACK_HOLE_DETECTION.items():
                _write(root, name, value)
    except OSError as error:
        _log.warning("connections between nodes may hang on a narrow path", extra={"reason": error})


def restore(record: Path, root: Path = PROC_SYS) -> None:
    """Puts every recorded value back and forgets it; without a record nothing was changed."""
    former = _recorded(record, root)
    # The global settings first: writing them resets the others.
    for name in sorted(former, key=lambda name: name not in (FORWARDING, FORWARDING6)):
        if _read(root, name) not in (None, former[name]):
            _write(root, name, former[name])
    record.unlink(missing_ok=True)


def former_values(root: Path = PROC_SYS) -> Mapping[str, str]:
    """Everything that writing ip_forward changes: each interface's forwarding, and whether redirects are heeded."""
    names = [
        FORWARDING,
        str(_CONF / "all/accept_redirects"),
        *(
            str(_CONF / interface.name / "forwarding")
            for interface in sorted((root / _CONF).iterdir())
        ),
    ]
    values = {name: _read(root, name) for name in names}
    return {name: value for name, value in values.items() if value is not None}


def former_values6(root: Path = PROC_SYS) -> Mapping[str, str]:
    """The sysctls that ``enable_forwarding6`` changes: forwarding and accept_ra of each interface."""
    names = [
        FORWARDING6,
        *(
            str(_CONF6 / interface.name / setting)
            for interface in sorted((root / _CONF6).iterdir())
            for setting in ("forwarding", "accept_ra")
        ),
    ]
    values = {name: _read(root, name) for name in names}
    return {name: value for name, value in values.items() if value is not None}


def _interfaces(settings: Collection[str]) -> tuple[str, ...]:
    return tuple(sorted({Path(name).parent.name for name in settings} - _NO_INTERFACES))


def _remember(record: Path, former: Mapping[str, str], root: Path) -> None:
    """Unless they are recorded already: the current values may be swarmd's."""
    if not _recorded(record, root):
        boot = _read(root, _BOOT)
        known = {**former, _BOOT: boot} if boot else former
        replace_durably(record, json.dumps(known, indent=1).encode())


def _recorded(record: Path, root: Path) -> Mapping[str, str]:
    """What was before we changed it, since the host has started; nothing when we changed nothing."""
    try:
        former: dict[str, str] = json.loads(record.read_text())
    except FileNotFoundError:
        return {}
    except ValueError as error:
        _log.warning("ignoring the damaged file %s: %s", record, error)
        return {}
    boot = former.pop(_BOOT, None)
    return former if boot in (None, _read(root, _BOOT)) else {}


def _read(root: Path, name: str) -> str | None:
    try:
        return (root / name).read_text().strip()
    except FileNotFoundError:  # an interface that is gone
        return None


def _write(root: Path, name: str, value: str) -> None:
    (root / name).write_text(f"{value}\n")
