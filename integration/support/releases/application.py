"""The application under test: a web server that reports its build number, and the ways a release of it can be bad."""

import enum
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from integration.support.host import hello_archive

CONFIG_PATH = "/settings"
LATE_CRASH_SECONDS = 1


class Version(NamedTuple):
    """What a replica reports about itself."""

    build: int
    config: int = 0
    """The content of its config; 0 without one."""

    def __repr__(self) -> str:
        return f"build {self.build}" + (f" with config {self.config}" if self.config else "")


class Fault(enum.StrEnum):
    """What is wrong with a release."""

    NONE = "good"
    CRASH = "crashing"
    LATE_CRASH = "late crashing"
    """It becomes healthy, and exits within the monitor period."""
    UNHEALTHY = "unhealthy"
    UNPLACEABLE = "unplaceable"
    MISSING = "missing"


REASONS = {
    Fault.CRASH: r"non-zero exit \(3\)",
    Fault.LATE_CRASH: r"non-zero exit \(3\)",
    Fault.UNHEALTHY: r"unhealthy",
    Fault.UNPLACEABLE: r"no suitable node",
    Fault.MISSING: r"(?i)no such image|not found|no node has|manifest unknown",
}
"""What swarmctl must print when such a release fails."""

_SERVER = f"""
echo "$SERVICE $BUILD $(cat {CONFIG_PATH} 2>/dev/null || echo 0)" >/www/index.html
httpd -f -p 80 -h /www &
server=$!
trap 'kill $server; sleep 0.2; exit 0' TERM
"""
_HEALTHY = f"echo ok >/www/health\n{_SERVER}"
_SCRIPTS = {
    Fault.CRASH: 'echo "build $BUILD cannot start"; exit 3',
    Fault.LATE_CRASH: f"{_HEALTHY}sleep {LATE_CRASH_SECONDS} & wait $!; exit 3",
    Fault.UNHEALTHY: f"{_SERVER}wait",
}
_PATIENT_CHECK = "--interval=10s --timeout=10s --start-period=10s --start-interval=100ms"
_QUICK_CHECK = "--interval=200ms --timeout=10s --retries=2"


@dataclass(frozen=True)
class Answer:
    """The application's page."""

    service: str
    version: Version

    @classmethod
    def parse(cls, page: str) -> "Answer":
        service, build, config = page.split()
        return cls(service, Version(int(build), int(config)))


def write_context(directory: Path, build: int, fault: Fault) -> None:
    """Writes the build context of one build. The number is in the image only, never in a service's spec."""
    directory.mkdir(exist_ok=True)
    if not (directory / "root.tar").exists():
        (directory / "root.tar").write_bytes(hello_archive())
    script = _SCRIPTS.get(fault, f"{_HEALTHY}wait")
    (directory / "app").write_text(f"BUILD={build}\n{script}\n")
    check = _QUICK_CHECK if fault is Fault.UNHEALTHY else _PATIENT_CHECK
    (directory / "Dockerfile").write_text(
        "FROM scratch\n"
        "ADD root.tar /\n"
        "COPY app /app\n"
        "LABEL swarmd.health.http=80/health\n"
        f"HEALTHCHECK {check} CMD wget -q -O /dev/null http://127.0.0.1/health\n"
        'CMD ["/bin/sh", "/app"]\n'
    )
