"""The earlier releases, which users have stored data with: checked out from git's history to run."""

import subprocess
import venv
from pathlib import Path

import aiohttp
import pytest

from integration.support.host import REPOSITORY, Host, Release
from integration.support.links import run

FIRST = "1f9669656103cfaea543305b32686873a4bc15c1"
"""The first release. It has no registry settings."""
PREVIOUS = "58baf7b91d75cdf72b54d5c9e4d1d66eda4c50c6"
"""The release before this one, and the last without the feature gate. Both report version 0.1.0."""
PROGRAMS = ("common", "manager", "worker", "cli")


def require(commit: str = FIRST) -> None:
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


def unpack(directory: Path, commit: str = FIRST) -> Release:
    """Writes its source below a directory, which must stay until its last process has ended."""
    archive = directory / "source.tar"
    written = _git("archive", "--output", str(archive), commit, *PROGRAMS)
    assert written.returncode == 0, written.stderr
    source = directory / "source"
    source.mkdir()
    run("tar", "-xf", archive, "-C", source)
    return Release(
        python=_python(directory / "python"),
        source=source,
        compiled=directory / "compiled",
        has_registries=commit != FIRST,
    )


def _python(directory: Path) -> str:
    """A Python with the libraries of these tests, and without today's swarmd, which is installed among them.

    Its confined helpers look there before they look in their own tree.
    """
    venv.create(directory)
    own = next(directory.glob("lib/python*/site-packages"))
    (own / "libraries.pth").write_text(f"{Path(aiohttp.__file__).parents[1]}\n")
    return str(directory / "bin/python")


def switch(host: Host, release: Release) -> None:
    """Stops a host's swarmd, whose containers go on, and starts that of another release on the same data."""
    host.stop()
    host.release = release
    host.start()


def _git(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["git", *words], cwd=REPOSITORY, capture_output=True, text=True, check=False
    )
