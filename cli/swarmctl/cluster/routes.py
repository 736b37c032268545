"""Reports hosts that cannot serve routes. The installer continues without HAProxy, and only logs that on the host."""

from collections.abc import Iterable
from typing import Final

from cli.swarmctl.cluster.facts import Target
from cli.swarmctl.cluster.fleet import Fleet

_CHECK: Final = (
    "PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin; command -v haproxy >/dev/null || echo missing"
)
_OPEN: Final = {
    "ufw": "ufw allow 80,443/tcp",
    "firewalld": "firewall-cmd --permanent --add-service=http --add-service=https && firewall-cmd --reload",
}


def warn_of_missing_haproxy(fleet: Fleet, targets: Iterable[Target]) -> None:
    """Call it after the installer has run: it checks the hosts that had no HAProxy before."""
    lacking = {target.name: target.facts for target in targets if not target.facts.has_haproxy}
    for name, output in fleet.each(lacking, lambda name: fleet.sessions[name].run(_CHECK)).items():
        if output.strip() == "missing":
            command = lacking[name].install_command
            advice = f"run `{command} haproxy`" if lacking[name].package_manager else "install it"
            fleet.say(
                f"WARNING: {name}: HAProxy is not installed, so it cannot serve routes: {advice}"
            )


def note_route_ports(fleet: Fleet, targets: Iterable[Target]) -> None:
    """``--open-firewall`` opens ports only to other nodes. Whether to open these to everyone is the user's decision."""
    targets = list(targets)
    for firewall, command in _OPEN.items():
        if names := [target.name for target in targets if target.facts.firewall == firewall]:
            fleet.say(
                f"To serve routes on {', '.join(names)}, {firewall} must allow ports 80 and 443: {command}"
            )
