"""The pid file: locked, so that only one swarmd runs per exec root."""

import fcntl
import os
from pathlib import Path
from typing import IO

from common.errors import ConflictError, SystemFailureError

TRIES_MAX = 100
"""Retries if another swarmd removes the file between opening and locking it."""
PID_CHARACTERS_MAX = 32


class PidFile:
    """Locked while swarmd runs; the kernel releases the lock however the process exits."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._file: IO[str] | None = None

    def take(self) -> None:
        """Locks the file and writes the pid.

        Raises:
            ConflictError: another swarmd is running.
            SystemFailureError: the file cannot be written.
        """
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o711)
            self._file = self._locked()
            self._file.truncate(0)
            self._file.write(f"{os.getpid()}\n")
            self._file.flush()
        except OSError as error:
            self._close()
            raise SystemFailureError(
                f"cannot write {self._path}: {error.strerror or error}"
            ) from error

    def _locked(self) -> IO[str]:
        """Opens and locks the file; retries if it was removed meanwhile, as a swarmd that stops does."""
        for _ in range(TRIES_MAX):
            file = self._path.open("a+")
            try:
                fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except OSError:
                file.seek(0)
                holder = file.read(PID_CHARACTERS_MAX).strip()
                file.close()
                raise ConflictError(
                    f"swarmd is already running in {self._path.parent} (pid {holder})",
                    hint="use another --exec-root",
                ) from None
            if self._is_named(file):
                return file
            file.close()
        raise ConflictError(
            f"cannot lock {self._path}: other swarmd processes keep starting and stopping in that directory"
        )

    def _is_named(self, file: IO[str]) -> bool:
        try:
            return os.path.samestat(os.fstat(file.fileno()), self._path.stat())
        except FileNotFoundError:
            return False

    def release(self) -> None:
        """Removes the file, then releases the lock."""
        if self._file is not None:
            self._path.unlink(missing_ok=True)
            self._close()

    def _close(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None
