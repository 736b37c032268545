"""The earlier releases, which users have stored data with: checked out from git's history to run."""

import functools
import hashlib
import os
import shutil
import subprocess
import tempfile
import venv
from pathlib import Path

import aiohttp
import pytest

from integration.support.fork_server import SWARMD, fork
from integration.support.host import REPOSITORY, Host, Release
from integration.support.links import run
from integration.support.one_at_a_time import one_at_a_time

FIRST = "1f9669656103cfaea543305b32686873a4bc15c1"
"""The early build of 0.1.0. It has no registry settings."""
V0_1_0 = "58baf7b91d75cdf72b54d5c9e4d1d66eda4c50c6"
"""The final build of 0.1.0, and the last release without the feature gate."""
V0_2_0 = "eb624121a5b5510273391110afba2e8e089c8a38"
V0_3_0 = "c17078b942741e62604356ca7b2c0e7b462382b5"
V0_4_0 = "9f8241c0b73ead36cbc3b433a49917882abc57eb"
PROGRAMS = ("common", "manager", "worker", "cli")
LIBRARIES = Path(aiohttp.__file__).resolve().parents[1]
CACHE = Path(tempfile.gettempdir()) / "swarmd-releases"


@functools.cache
def checkout(commit: str) -> Release:
    """A release, unpacked once for all test processes. Tests must not write to its directory."""
    require(commit)
    directory = CACHE / f"{commit[:7]}-{hashlib.sha256(bytes(LIBRARIES)).hexdigest()[:8]}"
    release = Release(
        python=str(directory / "python/bin/python"),
        source=directory / "source",
        has_registries=commit != FIRST,
        can_fork=True,
    )
    with one_at_a_time(f"release-{directory.name}"):
        if not (directory / "complete").exists():
            shutil.rmtree(directory, ignore_errors=True)
            _unpack(commit, release.source)
            _create_python(directory / "python")
            (directory / "complete").touch()
    return release


def switch(host: Host, release: Release) -> None:
    """Stops a host's swarmd, whose containers go on, and starts that of another release on the same data."""
    if host.is_forked and release.can_fork:
        # On a busy machine, a fork server's first start takes so long that the node would be marked as down.
        with Path(os.devnull).open("r+b") as null:
            words, streams = ["--version"], [null.fileno()] * 3
            assert fork(release.python, SWARMD, words, release.environment, streams).wait() == 0
    host.stop()
    host.release = release
    host.start()


def require(commit: str) -> None:
    """Skips the test if git does not have the release, as in a shallow clone. In CI that skip is a failure."""
    try:
        looked = _git("cat-file", "-e", f"{commit}^{{commit}}")
    except FileNotFoundError:
        pytest.skip("this test runs an earlier release from the git history: install git")
    if looked.returncode != 0:
        pytest.skip(
            f"release {commit[:7]} is not in this clone: fetch the history with `git fetch --unshallow`, "
            f"or use a full clone ({looked.stderr.strip()})"
        )


def _unpack(commit: str, source: Path) -> None:
    source.mkdir(parents=True)
    archive = source.with_suffix(".tar")
    written = _git("archive", "--output", str(archive), commit, *PROGRAMS)
    assert written.returncode == 0, written.stderr
    run("tar", "-xf", archive, "-C", source)
    archive.unlink()


def _create_python(directory: Path) -> None:
    """A Python with the libraries of these tests, and without today's swarmd, which is installed among them.

    Its confined helpers look there before they look in their own tree.
    """
    venv.create(directory)
    own = next(directory.glob("lib/python*/site-packages"))
    (own / "libraries.pth").write_text(f"{LIBRARIES}\n")


def _git(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["git", *words], cwd=REPOSITORY, capture_output=True, text=True, check=False
    )
