"""Which hosts need a reboot. ``tests/simulation/test_cluster_reboot.py`` runs the whole command."""

import re
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest

from cli.swarmctl.cluster import reboot
from cli.swarmctl.cluster.reboot_plan import RESUME_SECONDS_MAX, Boot, reboot_order, why_skipped
from cli.swarmctl.cluster.ssh import HostError
from tests.support.cluster_hosts import swarm_of

SCRIPT = (Path(reboot.__file__).parent / "remote/boot.sh").read_text()


def read_boot(root, files=(), **programs):
    """Runs the script with its files below ``root``, and shell functions in place of programs."""
    for name in files:
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).touch()
    functions = "".join(
        f"{name}() {{ {body}; }}\n" for name, body in ({"systemctl": "true"} | programs).items()
    )
    script = f"if_required=yes\n{functions}" + re.sub("/(?=(run|etc|boot)/)", f"{root}/", SCRIPT)
    session = SimpleNamespace(
        run_script=lambda text: subprocess.check_output(["sh", "-c", text], text=True)
    )
    return reboot._read_boot(session, script)


@pytest.mark.parametrize(
    ("running", "file", "expected"),
    [
        ("6.8.0-45-generic", "run/reboot-required", True),
        ("6.8.0-45-generic", "boot/vmlinuz-6.8.0-100-generic", True),
        ("6.1.0-9-amd64", "boot/vmlinuz-6.1.0-18-amd64", True),
        ("6.1.0-18-amd64", "boot/vmlinuz-6.1.0-9-amd64", False),
        ("6.1.0-18-amd64", "boot/vmlinuz-6.1.0-18-cloud-amd64", False),
        ("6.12.38+deb13-amd64", "boot/vmlinuz-6.12.41+deb13-amd64", True),
        ("6.6.51+rpt-rpi-2712", "boot/vmlinuz-6.6.51+rpt-rpi-v8", False),
    ],
)
def test_debian_asks_with_a_file_or_a_newer_kernel(tmp_path, running, file, expected):
    files = ("etc/debian_version", f"boot/vmlinuz-{running}", file)
    assert read_boot(tmp_path, files, uname=f"echo {running}").is_required is expected


@pytest.mark.parametrize(
    ("dnf", "expected"), [("true", False), ("echo Reboot is required.; false", True)]
)
def test_dnf_is_asked(tmp_path, dnf, expected):
    assert read_boot(tmp_path, dnf=dnf).is_required is expected


@pytest.mark.parametrize(
    ("programs", "message"),
    [
        ({"dnf": "echo No such command; false"}, "dnf-plugins-core, failed: No such command"),
        ({"command": "false"}, "omit --if-required"),
        ({"dnf": "true", "systemctl": "false"}, "systemctl enable swarmd"),
    ],
)
def test_a_host_that_cannot_tell_or_would_not_rejoin_is_an_error(tmp_path, programs, message):
    with pytest.raises(HostError, match=message):
        read_boot(tmp_path, **programs)


@pytest.mark.parametrize(
    ("boot", "is_skipped"),
    [
        (Boot("old"), False),
        (Boot("new", RESUME_SECONDS_MAX - 1), True),
        (Boot("new", RESUME_SECONDS_MAX), False),
        (Boot("new", is_required=True), False),
    ],
)
def test_only_a_recent_reboot_of_an_unfinished_run_counts(boot, is_skipped):
    swarm = swarm_of("L", n1={"labels": {"swarmd.reboot.boot-id": "old"}})
    assert bool(why_skipped(swarm.nodes["n1"], boot)) is is_skipped


@pytest.mark.parametrize(("availability", "order"), [("drain", "n1 n3 n2"), ("active", "n3 n2 n1")])
def test_the_leader_is_last_unless_it_was_left_drained(availability, order):
    left = {"labels": {"swarmd.reboot.availability": "active"}, "availability": availability}
    swarm = swarm_of("LWM", n1=left)
    assert [node.id for node in reboot_order(swarm, swarm.nodes, {})] == order.split()
