"""Flags that several commands have; those of lists and logs are in ``list_flags`` and ``log_flags``."""

from typing import Final

from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.declaration import always_on, option, repeatable, switch


def _seconds(text: str) -> float:
    """A duration, or a number of seconds as ``docker compose up --wait-timeout`` takes it."""
    return float(text) if text.isdecimal() else arguments.duration(text) / arguments.NANO


NO_PROGRESS: Final = switch("-q --quiet", "Suppress progress output")
WAITING: Final = (
    switch("-d --detach", "Exit immediately instead of waiting for the service to converge"),
    NO_PROGRESS,
    option(
        "--wait-timeout DURATION",
        "Fail if services have not converged in this time, such as 10m; 0 waits while they make progress",
        to="wait_seconds",
        read=_seconds,
        default=0.0,
        overridden_by="detach",
    ),
)
"""The flags of commands that change services."""
CHANGE: Final = repeatable(
    "-c --change INSTRUCTION",
    "Apply a Dockerfile instruction to the created image, such as 'CMD [\"/run\"]'",
    to="changes",
)
CONTENT_TRUST: Final = always_on(
    "--disable-content-trust", "Skip image verification; signatures are never verified"
)
DETACH_KEYS: Final = option(
    "--detach-keys KEYS",
    "Override the key sequence for detaching a container (default ctrl-p,ctrl-q)",
)
PLATFORM: Final = option(
    "--platform PLATFORM",
    "Set platform if server is multi-platform capable",
    envvar="DOCKER_DEFAULT_PLATFORM",
)
SIG_PROXY: Final = switch(
    "--sig-proxy", "Proxy received signals to the process, unless it has a TTY", default=True
)
PROCESS: Final = (
    repeatable("-e --env NAME[=VALUE]", "Set environment variables"),
    option("-u --user USER", "Username or UID (format: <name|uid>[:<group|gid>])", default=""),
    option("-w --workdir PATH", "Working directory inside the container", default=""),
)
"""The flags of commands that start a process in a container."""
