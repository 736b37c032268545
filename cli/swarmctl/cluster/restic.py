"""Reports hosts that lack restic. The installer continues without it, and its output is only in a log on the host."""

from collections.abc import Iterable
from typing import Final

from cli.swarmctl.cluster.facts import Target
from cli.swarmctl.cluster.fleet import Fleet

_CHECK: Final = "command -v restic >/dev/null || echo missing"


def warn_of_missing_restic(fleet: Fleet, targets: Iterable[Target]) -> None:
    """Call it after the installer has run: it checks the hosts that had no restic before."""
    lacking = {target.name: target.facts for target in targets if not target.facts.has_restic}
    for name, output in fleet.each(lacking, lambda name: fleet.sessions[name].run(_CHECK)).items():
        if output.endswith("missing"):
            facts = lacking[name]
            advice = "install it there"
            if facts.package_manager:
                advice = f"run {facts.install_command} restic there"
            fleet.say(
                f"WARNING: {name}: restic is not installed, so this node cannot back up or restore volumes: "
                f"{advice} (the installer's output is in /var/log/swarmd-install.log)"
            )
