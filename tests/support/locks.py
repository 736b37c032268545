"""Reads the lock files in scripts/locks."""

import re
from pathlib import Path

from packaging.utils import canonicalize_name

LOCKS = Path(__file__).parents[2] / "scripts/locks"


def pinned_versions(text: str) -> dict[str, str]:
    """By package, from lines that start with NAME==VERSION. A package may have only one."""
    pins = re.findall(r"^([\w.-]+)==(\S+)", text, re.MULTILINE)
    versions = {canonicalize_name(name): version for name, version in pins}
    assert len(versions) == len(pins), "a package has several versions"
    return versions


def locked_versions(lock: str) -> dict[str, str]:
    """Without those of a file that it includes."""
    return pinned_versions((LOCKS / f"{lock}.txt").read_text())
