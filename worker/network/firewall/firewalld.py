"""Integration with firewalld: the bridges are in a zone of their own, and a policy accepts their forwarded packets.

firewalld accepts no rules from other programs. Zone and policy are files in its format, which it reads at its start;
``firewall-cmd`` applies changes while it runs.
"""

import re
import shutil
import subprocess
from collections.abc import Collection, Iterable
from pathlib import Path

from common.errors import SystemFailureError
from common.system.files import replace_durably

PROGRAM = "firewall-cmd"
PROGRAM_SECONDS_MAX = 60
"""For one run: firewalld does not respond while it loads its rules."""
ERROR_CHARACTERS_MAX = 500
DIRECTORY = Path("/etc/firewalld")
ZONE, POLICY = Path("zones/swarmd.xml"), Path("policies/swarmd-forwarding.xml")
_NAME = ZONE.stem
_UNKNOWN_ZONE = "INVALID_ZONE"
_INTERFACE = re.compile(r'<interface name="([^"]*)"/>')
_HEAD = '<?xml version="1.0" encoding="utf-8"?>\n'
POLICY_TEXT = f"""{_HEAD}<policy target="ACCEPT">
  <short>swarmd-forwarding</short>
  <description>What containers send may go anywhere. Made by swarmd.</description>
  <ingress-zone name="{_NAME}"/>
  <egress-zone name="ANY"/>
</policy>
"""


def zone_text(interfaces: Iterable[str]) -> str:
    """The zone with these interfaces. Access to the host itself depends on its services, as in any zone."""
    listed = "".join(f'  <interface name="{name}"/>\n' for name in sorted(interfaces))
    return f"""{_HEAD}<zone>
  <short>swarmd</short>
  <description>Bridges of containers. Made by swarmd.</description>
{listed}</zone>
"""


def is_untouched(text: str) -> bool:
    """Whether a zone's file is as we have written it; else it is its user's."""
    return text == zone_text(_INTERFACE.findall(text))


class Firewalld:
    """Caches what it has configured, since each run of the program takes 0.1 s or more."""

    def __init__(self, directory: Path = DIRECTORY) -> None:
        self._zone, self._policy = directory / ZONE, directory / POLICY
        self._said: frozenset[str] | None = None

    def forget(self) -> None:
        """Clears the cache: firewalld may have been restarted."""
        self._said = None

    def accept_bridges(self, bridges: Collection[str]) -> None:
        """Has packets of these bridges forwarded; without any bridge everything of swarmd is removed.

        Raises:
            SystemFailureError: there is no program, or it refused, or the disk did.
        """
        wanted = frozenset(bridges)
        if wanted == self._said:
            return
        self._said = None
        try:
            self._write(wanted)
        except OSError as error:
            raise SystemFailureError(f"cannot change {error.filename}: {error.strerror}") from error
        self._tell(wanted)
        self._said = wanted

    def _write(self, wanted: Collection[str]) -> None:
        """For firewalld's next start. A zone that its user has changed stays, and the policy with it."""
        text = self._zone.read_text() if self._zone.exists() else zone_text(())
        if not is_untouched(text):
            for name in sorted({*wanted} - {*_INTERFACE.findall(text)}):
                _run("--permanent", f"--zone={_NAME}", f"--add-interface={name}")
        elif not wanted:
            self._zone.unlink(missing_ok=True)
            self._policy.unlink(missing_ok=True)
        elif text != zone_text(wanted):
            replace_durably(self._zone, zone_text(wanted).encode())
        if wanted and not self._policy.exists():
            replace_durably(self._policy, POLICY_TEXT.encode())

    def _tell(self, wanted: Collection[str]) -> None:
        """Changes the running configuration.

        Without interfaces the zone has no effect, and is gone after the next reload.
        """
        try:
            present = frozenset(_run(f"--zone={_NAME}", "--list-interfaces").split())
        except SystemFailureError as error:
            if _UNKNOWN_ZONE not in str(error):
                raise
            if wanted:
                _run("--reload")
            return
        for name in sorted({*wanted} - present):
            _run(f"--zone={_NAME}", f"--change-interface={name}")
        for name in sorted(present - {*wanted}):
            _run(f"--zone={_NAME}", f"--remove-interface={name}")


def _run(*arguments: str) -> str:
    if shutil.which(PROGRAM) is None:
        raise SystemFailureError(f"{PROGRAM} is not installed on this host")
    try:
        done = subprocess.run(
            [PROGRAM, *arguments],
            capture_output=True,
            text=True,
            timeout=PROGRAM_SECONDS_MAX,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise SystemFailureError(f"{PROGRAM}: {error}") from error
    if done.returncode:
        reason = done.stderr.strip()[:ERROR_CHARACTERS_MAX]
        raise SystemFailureError(f"{PROGRAM} {' '.join(arguments)}: {reason}")
    return done.stdout
