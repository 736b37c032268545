"""The reasons for which CI may skip a test. With ``CI=true`` any other skip is a failure."""

import shutil

ALLOWED = (
    # The host's kernel or hardware; `./test.sh vm` runs on other machines.
    "AppArmor is not on",
    "control groups are of version 1",
    "no cgroup2 is mounted",
    "no cgroup v1 freezer",
    "this kernel limits no real-time processes",
    "is not on ext4, XFS or Btrfs",
    "this host has no IPv6",
    "has wheels for x86-64 alone",
    # test.sh does not install these shells.
    "there is no fish",
    "there is no zsh",
)
NEWER_CLIENTS = (
    "there is no buildx",
    "there is no compose",
    "there is no docker-compose",
    "this client is not",
    "the docker CLI 29 is not installed",
    "restic and rclone from conda-forge are not installed",
    "the newest Python is not installed",
)
"""test.sh installs them with micromamba. If that is present, a missing client means that the download failed."""


def is_allowed(reason: str) -> bool:
    allowed = ALLOWED if shutil.which("micromamba") else (*ALLOWED, *NEWER_CLIENTS)
    return any(part in reason for part in allowed)
