"""An unprivileged user in a lab's client namespace, who has a home directory and nothing else."""

import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from integration.support.docker_clients import CLIENTS_DIRECTORY, install_plugins
from integration.support.host import REPOSITORY, TODAY
from integration.support.links import inside, run

NOBODY = 65534


class Runner:
    """Runs programs as that user, in its home directory."""

    def __init__(self, namespace: str, home: Path) -> None:
        self.home = home
        self._prefix = [*inside(namespace), "setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}"]
        self._prefix.append("--clear-groups")
        if any(not path.stat().st_mode & 0o001 for path in (REPOSITORY, *REPOSITORY.parents)):
            # The programs are in a private directory. This lets it read them, but not use a socket of root.
            self._prefix += ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
        self._environment = {
            **{
                name: value
                for name, value in TODAY.environment.items()
                if name.startswith("PYTHON")
            },
            "HOME": str(home),
            "PATH": f"{CLIENTS_DIRECTORY}:{Path(sys.executable).parent}:{os.defpath}",
        }

    def write(self, name: str, content: str | bytes) -> None:
        """Creates or replaces one of its files."""
        path = self.home / name
        path.write_bytes(content.encode() if isinstance(content, str) else content)
        os.chown(path, NOBODY, NOBODY)

    def run(
        self, *command: str, check: bool = True, env: Mapping[str, str] | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Runs a program to its end."""
        environment = self._environment | dict(env or {})
        return run(*self._prefix, *command, check=check, cwd=self.home, env=environment)

    @contextmanager
    def start(self, *command: str, env: Mapping[str, str]) -> Iterator[subprocess.Popen[str]]:
        """Starts a program with its output and errors in one pipe; it is killed at the end."""
        with subprocess.Popen(
            [*self._prefix, *command],
            cwd=self.home,
            env=self._environment | dict(env),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as process:
            try:
                yield process
            finally:
                process.kill()


@contextmanager
def ci_runner(namespace: str) -> Iterator[Runner]:
    """A runner with the docker CLI's plugins."""
    home = Path(tempfile.mkdtemp(prefix="swarmd-runner-"))
    try:
        install_plugins(home)
        for path in (home, *home.rglob("*")):
            os.chown(path, NOBODY, NOBODY, follow_symlinks=False)
        yield Runner(namespace, home)
    finally:
        shutil.rmtree(home)
