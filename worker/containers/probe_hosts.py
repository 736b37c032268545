"""The /etc/hosts of a task's healthcheck, in which the names of its service mean the task itself.

A virtual IP leads only to healthy tasks. Through it, the first task could never pass its check, and a broken task would
pass because another one answers. Only probes see this file, so the application's own calls stay load-balanced.
"""

import logging
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from common.network.etc_text import is_word
from worker.containers.record import SERVICE_NAME_LABEL, Container, Health
from worker.network.attachment import Attachment

log = logging.getLogger("swarmd.containers")

HOSTS_BYTES_MAX: Final = 64 * 1024
"""Of the container's own file, which it can write to. It is read before each probe."""
_WORD: Final = re.compile(r"\w(?:[\w.-]*\w)?")


def probe_hosts_text(hosts: str, service: str, attachments: Sequence[Attachment]) -> str:
    """``hosts`` with the names of the service at the task's addresses. Names that it already has keep their address."""
    taken = {
        name.lower() for line in hosts.splitlines() for name in line.partition("#")[0].split()[1:]
    }
    lines = [hosts.removesuffix("\n")]
    # As in DNS, the first network by name wins. The ingress network has no aliases.
    for attachment in sorted(attachments, key=lambda one: (not one.aliases, one.network)):
        addresses = list(filter(None, (attachment.address, attachment.address6)))
        for name in _names(service, attachment):
            if is_word(name) and name.lower() not in taken:
                taken.add(name.lower())
                # One name in each line: musl reads only the first 512 bytes of a line.
                lines += (f"{address}\t{name}" for address in addresses)
    return "\n".join(lines) + "\n"


def _names(service: str, attachment: Attachment) -> Iterator[str]:
    for name in filter(None, (service, *attachment.aliases)):
        yield name
        yield f"{name}.{attachment.network}"


def _is_needed(container: Container, service: str, attachments: Sequence[Attachment]) -> bool:
    """The file adds to the cost of a probe, so a task that keeps passing gets it only if it mentions a name."""
    health, check = container.health, container.healthcheck
    if health.state is not Health.HEALTHY or health.failing_streak or check is None:
        return True
    texts = (*check.test, *(one.partition("=")[2] for one in container.env))
    text = " ".join(texts).lower()
    names = (name.lower() for one in attachments for name in _names(service, one))
    candidates = {name for name in names if name in text}
    return bool(candidates) and not candidates.isdisjoint(_WORD.findall(text))


def write_probe_hosts(container: Container, etc: str) -> tuple[str, str] | None:
    """Updates the file; returns the paths of the container's hosts file and of this one, or None if there is none."""
    attachments = [one for one in container.attachments if one.task_id]
    service = container.config.labels.get(SERVICE_NAME_LABEL, "")
    if not (
        attachments and container.config.task_id and _is_needed(container, service, attachments)
    ):
        return None
    own, probes = Path(etc, "hosts"), Path(etc, "probe-hosts")
    try:
        with own.open("rb") as file:
            data = file.read(HOSTS_BYTES_MAX + 1)
        if len(data) > HOSTS_BYTES_MAX:
            return None
        text = probe_hosts_text(data.decode(errors="surrogateescape"), service, attachments)
        _update(probes, text.encode(errors="surrogateescape"))
    except OSError as error:  # A full disk must not fail the healthchecks of all tasks.
        log.warning(
            "cannot write /etc/hosts for a healthcheck",
            extra={"container": container.id, "reason": str(error)},
        )
    return (str(own), str(probes)) if probes.exists() else None


def _update(path: Path, data: bytes) -> None:
    if path.exists() and path.read_bytes() == data:
        return
    new = path.with_suffix(".new")
    new.write_bytes(data)
    new.chmod(0o644)
    new.replace(path)
