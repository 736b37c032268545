"""``scripts/requirements.sh``: what is missing, and the command for it, as each distribution has it."""

import shutil
import subprocess
from pathlib import Path

import pytest

REPOSITORY = Path(__file__).parents[2]
SHELLS = [["sh"], *([["busybox", "sh"]] if shutil.which("busybox") else [])]
THINGS = "python3 ip nft libnftables.so.1 libseccomp.so.2 busybox"
NAMED = "missing on this host: python3 (3.11 or newer, with venv) ip nft libnftables.so.1 libseccomp.so.2 busybox"
COMMANDS = {
    "dnf": "dnf install busybox iproute libseccomp nftables python3.12",
    "zypper": "zypper install busybox-static iproute2 libnftables1 libseccomp2 nftables python311",
    "pacman": "pacman -S --needed busybox iproute2 libseccomp nftables python",
    "apk": "apk add busybox-static iproute2 libseccomp nftables python3",
}


def script(shell: list[str], text: str, **environment: str) -> subprocess.CompletedProcess[str]:
    """Runs lines after the functions have been read."""
    lines = f"""
set -eu
say() {{ echo "==> $*"; }}
die() {{ echo "$*" >&2; exit 1; }}
. {REPOSITORY}/scripts/requirements.sh
{text}
"""
    return subprocess.run(
        [*shell, "-c", lines], capture_output=True, text=True, check=False, env=environment or None
    )


@pytest.mark.parametrize("shell", SHELLS, ids=" ".join)
@pytest.mark.parametrize("installer", COMMANDS)
def test_says_what_is_missing_and_the_command_for_it(shell: list[str], installer: str) -> None:
    text = f"""
has() {{ false; }}
command() {{ case $2 in apt-get|dnf|zypper|pacman|apk) [ "$2" = {installer} ] ;; *) true ;; esac; }}
need {THINGS}
"""
    done = script(shell, text)
    assert done.returncode == 1
    assert done.stderr.strip() == f"{NAMED}. As root: {COMMANDS[installer]}"


@pytest.mark.parametrize("shell", SHELLS, ids=" ".join)
def test_installs_by_apt_what_is_missing_and_looks_again(shell: list[str]) -> None:
    text = f"""
has() {{ [ -n "${{installed:-}}" ]; }}
id() {{ echo 0; }}
apt() {{ case $1 in install) installed=yes ;; esac; }}
need {THINGS}
"""
    done = script(shell, text)
    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("==> installing packages: busybox-static iproute2 libnftables1")


@pytest.mark.parametrize("shell", SHELLS, ids=" ".join)
def test_probes_the_kernel_whatever_its_version(shell: list[str]) -> None:
    text = """
uname() { echo 5.14.0; }
need_kernel
echo accepted
kernel_calls="$kernel_calls unknown=1023"
need_kernel
"""
    done = script(shell, text)
    assert (done.returncode, done.stdout) == (1, "accepted\n")
    assert "(5.14.0) lacks system calls that swarmd needs: unknown." in done.stderr


@pytest.mark.parametrize("shell", SHELLS, ids=" ".join)
def test_finds_a_python_that_is_new_enough(shell: list[str]) -> None:
    done = script(shell, "find_python")
    found = subprocess.run(
        [done.stdout.strip(), "-c", "import sys, venv; print(sys.version_info >= (3, 11))"],
        capture_output=True, text=True, check=True,
    )  # fmt: skip
    assert found.stdout == "True\n"


def installing_haproxy(shell: list[str], root: Path, *, apt_works: bool = True) -> list[str]:
    """What ``want_haproxy`` does on a host with apt and systemd whose files are under ``root``."""
    for name, text in (
        ("update-rc.d", 'echo "update-rc.d $*"'),
        ("systemctl", 'echo "systemctl $*"'),
    ):
        (root / name).write_text(f"#!/bin/sh\n{text}\n")
        (root / name).chmod(0o755)
    text = f"""
PATH={root}:$PATH system_units={root} systemd_runtime={root} init_scripts={root}/init.d
id() {{ echo 0; }}
find_installer() {{ installer=apt-get; }}
haproxy_version() {{ cat {root}/version 2>/dev/null; }}
apt() {{
    [ "$1" = install ] || return 0
    echo "apt with the unit at $(readlink {root}/haproxy.service)"
    {str(apt_works).lower()} || return
    mkdir -p {root}/init.d/haproxy
    echo 'HAProxy version 2.6.12' >{root}/version
}}
want_haproxy
"""
    done = script(shell, text)
    assert done.returncode == 0, done.stderr
    return done.stdout.splitlines()


@pytest.mark.parametrize("shell", SHELLS, ids=" ".join)
def test_haproxy_is_installed_without_its_service(shell: list[str], tmp_path: Path) -> None:
    assert installing_haproxy(shell, tmp_path)[1:] == [
        "apt with the unit at /dev/null",
        "update-rc.d haproxy disable",
        "systemctl daemon-reload",
        "systemctl disable --quiet haproxy.service",
    ]
    assert not (tmp_path / "haproxy.service").is_symlink()


@pytest.mark.parametrize("shell", SHELLS, ids=" ".join)
def test_a_failed_installation_of_haproxy_is_a_warning(shell: list[str], tmp_path: Path) -> None:
    assert "HAProxy is not installed" in installing_haproxy(shell, tmp_path, apt_works=False)[-1]
    assert not (tmp_path / "haproxy.service").is_symlink()


def test_an_existing_unit_of_haproxy_is_left_alone(tmp_path: Path) -> None:
    (tmp_path / "haproxy.service").symlink_to("own.service")
    assert installing_haproxy(["sh"], tmp_path)[1:] == ["apt with the unit at own.service"]
    assert (tmp_path / "haproxy.service").is_symlink()


@pytest.mark.parametrize(
    ("version", "is_old"),
    [
        ("HA-Proxy version 2.2.9-2", True),
        ("HAProxy version 2.4.22-0ubuntu0", False),
        ("HAProxy version 3.0.11-1", False),
    ],
)
def test_an_existing_haproxy_is_left_alone(tmp_path: Path, version: str, *, is_old: bool) -> None:
    (tmp_path / "version").write_text(version)
    warning = "==> warning: HAProxy is older than 2.4, so this host cannot serve routes: upgrade it"
    assert installing_haproxy(["sh"], tmp_path) == [warning] * is_old


@pytest.mark.parametrize(
    ("module", "apt", "last_words"),
    [
        ("true", "true", ""),
        ("false", "true", "of memory"),
        ("false", "false", "program wireguard-go"),
    ],
)
def test_wireguard_go_is_installed_only_without_the_module(tmp_path, module, apt, last_words):
    text = f"""
id() {{ echo 0; }}
find_installer() {{ installer=apt-get; }}
has_wireguard_module() {{ {module}; }}
has() {{ [ -e {tmp_path}/$1 ]; }}
apt() {{ [ "$1" != install ] || {{ {apt} && touch {tmp_path}/wireguard-go; }}; }}
want_wireguard
"""
    done = script(["sh"], text)
    assert (done.returncode, bool(done.stdout)) == (0, bool(last_words))
    assert done.stdout.strip().endswith(last_words)
