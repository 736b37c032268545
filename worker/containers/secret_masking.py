"""Masks a task's secrets in output that swarmd shows or saves: in errors, records and the process table.

Callers leave the truncation to ``SecretMask.apply``, because the remainder of a truncated secret cannot be recognized.
This prevents accidents only: a process can always print its secrets in another form.
"""

import asyncio
import logging
import os
import re
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final
from urllib.parse import quote

from common.services.file_targets import target_path
from common.services.generated_secrets import LENGTH_MIN
from common.system.descriptors import closing_fd
from worker.containers.record import Container
from worker.kernel.fs.paths import open_in_root

MASK: Final = b"<secret>"
VALUE_BYTES_MIN: Final = LENGTH_MIN
"""A shorter value, such as a user name, also occurs by chance, where its mask would disclose it."""
VALUE_BYTES_MAX: Final = 64 * 1024
"""As for a variable."""

log = logging.getLogger("swarmd.containers")


class SecretMask:
    """The secrets of one task: plain, as ``urlquery`` encodes them, and each of their lines."""

    def __init__(self, secrets: Iterable[bytes]) -> None:
        self._forms: set[bytes] = set()
        for value in (data.rstrip(b"\r\n") for data in secrets):
            if VALUE_BYTES_MIN <= len(value) <= VALUE_BYTES_MAX:
                # Terminals, loggers and ps change line breaks.
                lines = map(bytes.strip, value.splitlines())
                self._forms.update(line for line in lines if len(line) >= VALUE_BYTES_MIN)
                self._forms.update((value, quote(value, safe="").encode()))
        self.margin_bytes = max(map(len, self._forms), default=0)
        """How much output ``apply`` needs beyond the part that it returns."""

    def apply(self, output: bytes, start: int = 0, end: int | None = None) -> bytes:
        """``output[start:end]`` without the secrets, including those that are only partly inside it."""
        start, end, _ = slice(start, end).indices(len(output))
        part = output[start:end]
        hidden = bytearray(len(part))  # secrets may overlap
        for form in self._forms:
            at = max(start - len(form) + 1, 0)
            while (at := output.find(form, at, end + len(form) - 1)) >= 0:
                first, last = max(at - start, 0), min(at + len(form), end) - start
                hidden[first:last] = b"\1" * (last - first)
                at += len(form)
        runs = re.finditer(b"(\1+)|\0+", hidden)
        return b"".join(MASK if run[1] else part[run.start() : run.end()] for run in runs)

    def apply_to_text(self, text: str) -> str:
        """As ``apply``, for a whole text."""
        return self.apply(text.encode(errors="replace")).decode(errors="replace")


async def read_mask(container: Container) -> SecretMask:
    """From the files of a running container, so that it needs no manager after a restart of swarmd.

    Call it before the command whose output it masks: that often fails because the container has exited.
    """
    # The container controls the file systems on the way.
    return await asyncio.to_thread(SecretMask, _secrets(container))


def _secrets(container: Container) -> Iterator[bytes]:
    for secret in container.config.spec.secrets:
        path = target_path("secret", secret.file.name if secret.file else secret.secret_name)
        try:
            yield _read(container.pid, path)
        except OSError as error:  # it has just exited, or has changed its root
            log.debug("cannot mask %s of container %s: %s", path, container.id, error)


def _read(pid: int, path: str) -> bytes:
    """Opens no pipe or device, and nothing outside the process's root."""
    with (
        closing_fd(os.open(f"/proc/{pid}/root", os.O_PATH | os.O_CLOEXEC)) as root,
        closing_fd(open_in_root(root, os.fsencode(path), os.O_PATH | os.O_CLOEXEC)) as found,
    ):
        status = os.fstat(found)
        # Files of /proc have the size 0, and reading some of them blocks.
        if not (stat.S_ISREG(status.st_mode) and status.st_size):
            return b""
        with Path(f"/proc/self/fd/{found}").open("rb") as file:
            return file.read(VALUE_BYTES_MAX + len(b"\r\n."))
