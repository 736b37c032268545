"""The lock files fit ``pyproject.toml``, and ``scripts/requirements.sh`` installs from them. Nothing is downloaded."""

import hashlib
import os
import re
import subprocess
import sys
import sysconfig
import tomllib
import zipfile
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.locks import LOCKS, locked_versions

REPOSITORY = LOCKS.parents[1]
PROJECT = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())
DECLARED = {
    "build": PROJECT["build-system"]["requires"],
    "run": PROJECT["project"]["dependencies"],
    "dev": PROJECT["project"]["optional-dependencies"]["dev"],
}
ENTRY = re.compile(r"[a-z0-9-]+==[\w.]+( ; [^\\@:/]+)?( +--hash=sha256:[0-9a-f]{64})+")
OPTION = re.compile(r"--only-binary :all:|--no-binary [a-z]+|--requirement run\.txt")
DEBIAN_12 = "cpython-311-x86_64-linux-gnu glibc 2.36"
ALPINE = "cpython-312-x86_64-linux-musl"


@pytest.mark.parametrize("lock", DECLARED)
def test_a_lock_satisfies_the_project(lock):
    versions = (locked_versions("run") if lock == "dev" else {}) | locked_versions(lock)
    unmet = [
        str(wanted)
        for wanted in map(Requirement, DECLARED[lock])
        if (name := canonicalize_name(wanted.name)) not in versions
        or versions[name] not in wanted.specifier
    ]
    assert unmet == [], "run scripts/refresh_locks.sh"


@pytest.mark.parametrize("lock", DECLARED)
def test_every_entry_has_a_version_and_a_hash_and_nothing_names_an_index(lock):
    text = (LOCKS / f"{lock}.txt").read_text()
    assert "://" not in text
    lines = [line for line in text.replace("\\\n", "").splitlines() if not line.startswith("#")]
    assert [
        line for line in lines if not ENTRY.fullmatch(line) and not OPTION.fullmatch(line)
    ] == []


def test_the_tests_run_with_the_libraries_that_hosts_get():
    assert "\n--requirement run.txt\n" in (LOCKS / "dev.txt").read_text()
    names = [name for lock in DECLARED for name in locked_versions(lock)]
    assert len(names) == len(set(names))


def shell(text, **environment):
    lines = f"""
set -eu
say() {{ echo "==> $*"; }}
die() {{ echo "$*" >&2; exit 1; }}
. {REPOSITORY}/scripts/requirements.sh
{text}
"""
    return subprocess.run(
        ["sh", "-c", lines], capture_output=True, text=True, check=False, env=environment or None
    )


PLATFORMS = {
    "Debian 12": (DEBIAN_12, True),
    "arm64, the newest Python, the oldest glibc": (
        "cpython-315-aarch64-linux-gnu glibc 2.28",
        True,
    ),
    "versions of glibc are not fractions": ("cpython-311-x86_64-linux-gnu glibc 2.100", True),
    "an older glibc": ("cpython-311-x86_64-linux-gnu glibc 2.27", False),
    "musl": (ALPINE, False),
    "32 bits": ("cpython-311-arm-linux-gnueabihf glibc 2.36", False),
    "a later Python": ("cpython-399-x86_64-linux-gnu glibc 2.36", False),
    "a free-threaded Python": ("cpython-314t-x86_64-linux-gnu glibc 2.36", False),
}


@pytest.mark.parametrize(("platform", "expected"), PLATFORMS.values(), ids=PLATFORMS)
def test_which_platforms_are_covered(platform, expected):
    done = shell(f"is_covered {LOCKS} '{platform}'")
    assert (done.returncode == 0, done.stderr) == (expected, "")


def test_the_platform_is_that_of_the_given_python():
    platform = shell(f"platform_of {sys.executable}").stdout
    assert re.fullmatch(rf"{sysconfig.get_config_var('SOABI')}( glibc \d+\.\d+)?\n", platform)


@pytest.fixture
def place(tmp_path):
    """A checkout in ``source``, and in ``env`` an environment whose pip only records its arguments."""
    files = {
        "env/bin/pip": f'#!/bin/sh\necho "$*" >>{tmp_path}/calls\n[ ! -e {tmp_path}/offline ]\n',
        "env/bin/python": "",
        "env/bin/swarmd": "",
        "source/pyproject.toml": "",
        "source/common/version.py": "",
        "source/scripts/build_backend.py": "",
        "source/scripts/swarmd_entry.py": "",
        "source/scripts/locks/build.txt": "",
        "source/scripts/locks/run.txt": "",
        "source/scripts/locks/platforms.txt": (LOCKS / "platforms.txt").read_text(),
        "calls": "",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    return tmp_path


def install(place: Path, command: str, platform: str = DEBIAN_12, **environment: str):
    """The result, and the arguments of each run of pip."""
    (place / "calls").write_text("")
    done = shell(f"cd {place}; platform_of() {{ echo {platform}; }}; {command}", **environment)
    calls = (place / "calls").read_text().splitlines()
    return done, [call.partition("--no-warn-script-location ")[2] for call in calls]


def test_on_a_covered_platform_everything_that_is_downloaded_has_a_hash(place):
    done, calls = install(place, "install_swarmd env source run")
    assert (done.returncode, done.stdout) == (0, "")
    assert calls == [
        "--require-hashes --no-deps --no-compile --requirement source/scripts/locks/build.txt",
        "--require-hashes --no-deps --no-build-isolation --use-pep517 --requirement source/scripts/locks/run.txt",
        "--no-index --no-deps --no-build-isolation source",
    ]


@pytest.mark.parametrize(
    ("arguments", "call"),
    [("run", "source"), ("dev --editable", "--no-compile --editable source[dev]")],
)
def test_on_another_platform_it_says_so_and_resolves(place, arguments, call):
    done, calls = install(place, f"install_swarmd env source {arguments}", ALPINE)
    assert (done.returncode, calls) == (0, [call])
    assert f"warning: the lock files do not cover this platform ({ALPINE})" in done.stdout
    assert done.stdout == f"==> warning: {(place / 'env/unlocked').read_text()}"


def test_a_release_from_before_the_lock_files_can_be_repaired(place):
    (place / "source/scripts/locks").rename(place / "elsewhere")
    done, calls = install(place, "install_swarmd env source run")
    assert (done.returncode, calls) == (0, ["source"])
    assert "warning: this release has no lock files" in done.stdout


def test_incomplete_lock_files_are_an_error(place):
    (place / "source/scripts/locks/platforms.txt").unlink()
    done, calls = install(place, "install_swarmd env source run")
    assert (done.returncode, calls) == (1, [])


def test_a_package_with_another_hash_is_an_error(place):
    """The real pip, with a directory as its index."""
    with zipfile.ZipFile(place / "example-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("example-1.dist-info/METADATA", "Name: example\nVersion: 1\n")
    digest = hashlib.sha256(b"another file").hexdigest()
    (place / "source/scripts/locks/build.txt").write_text(f"example==1 --hash=sha256:{digest}\n")
    with (place / "env/bin/pip").open("a") as pip:
        pip.write(f'{sys.executable} -m pip "$@" --dry-run --no-index --find-links {place}\n')
    settings = {"PATH": os.environ["PATH"], "PIP_CONFIG_FILE": os.devnull}
    done, calls = install(place, "install_swarmd env source run", **settings)
    assert (done.returncode, len(calls)) == (1, 1)
    assert f"Expected sha256 {digest}" in done.stderr


def test_a_checkout_is_installed_again_only_if_its_environment_is_outdated(place):
    def installs(lock):
        return bool(install(place, f"need_checkout env source {lock}")[1])

    locks = ["run", "run", "dev", "dev", "run"]
    assert [installs(lock) for lock in locks] == [True, False, True, False, False]
    for name in ("scripts/locks/run.txt", "pyproject.toml"):
        (place / "source" / name).write_text("# changed\n")
        assert [installs("run"), installs("dev"), installs("dev")] == [True, True, False]


def test_a_failed_download_is_an_error_and_the_next_run_tries_again(place):
    (place / "offline").touch()
    for _ in range(2):
        done, calls = install(place, "need_checkout env source run")
        assert (done.returncode, len(calls)) == (1, 1)
        assert "pip could not install" in done.stderr
