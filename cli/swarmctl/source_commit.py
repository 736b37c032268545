"""Tells the managers which commit a deploy comes from, for ``service history`` and ``stack history``."""

import os
import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from cli.swarmctl.client import current_client, use_client
from cli.swarmctl.errors import failure

if TYPE_CHECKING:
    from pathlib import Path

COMMIT_HEADER: Final = "X-Swarmd-Commit"
GIT_SECONDS_MAX: Final = 5.0
_COMMIT: Final = re.compile(r"[0-9a-fA-F]{7,64}")


def send_commit(directory: "Path | None" = None) -> None:
    """Adds the commit, if one is known, to the further requests of this command."""
    if commit := find_commit(os.environ, directory):
        use_client(current_client().with_headers(**{COMMIT_HEADER: commit}))


def find_commit(environment: Mapping[str, str], directory: "Path | None") -> str:
    """The commit that a variable names, else git's HEAD in ``directory``, else "".

    Raises:
        FailureError: SWARM_COMMIT is invalid.
    """
    if own := environment.get("SWARM_COMMIT", "").strip():
        if not _COMMIT.fullmatch(own):
            raise failure(f"invalid SWARM_COMMIT {own[:80]!r}: use 7 to 64 hexadecimal digits")
        return own
    for name in ("GITHUB_SHA", "CI_COMMIT_SHA"):
        if _COMMIT.fullmatch(environment.get(name, "")):
            return environment[name]
    return _git_head(directory) if directory else ""


def _git_head(directory: "Path") -> str:
    if not any(os.path.exists(one / ".git") for one in (directory, *directory.parents)):  # noqa: PTH110 - never raises
        return ""
    import subprocess  # noqa: PLC0415 - slow to load

    try:
        result = subprocess.run(
            ["git", "-C", str(directory), "rev-parse", "--verify", "--quiet", "HEAD"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=GIT_SECONDS_MAX,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired):
        return ""  # a deploy does not need git
    head = result.stdout.decode(errors="replace").strip()
    return head if _COMMIT.fullmatch(head) else ""
