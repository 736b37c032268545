"""``scripts/firewalls.sh``: which ports between nodes a firewall keeps closed, and how to open them."""

import shutil
import subprocess
from pathlib import Path

import pytest

REPOSITORY = Path(__file__).parents[2]
SHELLS = [["sh"], *([["busybox", "sh"]] if shutil.which("busybox") else [])]
UFW = "ufw allow 2377,7946/tcp"
FIREWALLD = "firewall-cmd --permanent --zone=public --add-port=2377/tcp"
PUBLIC = "public\n  services: dhcpv6-client ssh\n  ports: "
STAND_IN = """#!/bin/sh
[ "$1" != --get-default-zone ] || {{ echo public; exit; }}
cat <<'END'
{text}
END
"""
CASES = {
    # what ufw and firewall-cmd print (None: they fail), and the first command that is named
    "there is no firewall": (None, None, None),
    "ufw is off": ("Status: inactive", None, None),
    "ufw has its defaults": ("Status: active\n\nOpenSSH  ALLOW  Anywhere", None, UFW),
    "ufw has the ports of former releases": ("Status: active\n\n2377/tcp  ALLOW", None, UFW),
    "ufw has all ports": ("Status: active\n\n2377,7946/tcp  ALLOW  Anywhere", None, None),
    "firewalld has its defaults": (None, PUBLIC, FIREWALLD),
    "firewalld runs beside ufw, which is off": ("Status: inactive", PUBLIC, FIREWALLD),
    "firewalld has the port": (None, f"{PUBLIC}2377/tcp 7946/tcp", None),
    "firewalld has the service": (None, PUBLIC.replace("ssh", "docker-swarm ssh"), None),
}


ROUTE_CASES = {
    "routes without a firewall": (None, None, None),
    "ufw has similar ports": (
        "Status: active\n\n8080,8443/tcp  ALLOW",
        None,
        "ufw allow 80,443/tcp",
    ),
    "ufw has only HTTPS": ("Status: active\n\n443/tcp  ALLOW", None, "ufw allow 80,443/tcp"),
    "ufw has the ports of routes": ("Status: active\n\n80,443/tcp  ALLOW", None, None),
    "firewalld blocks routes": (
        None,
        PUBLIC,
        "firewall-cmd --permanent --zone=public --add-service=http ",
    ),
    "firewalld allows routes": (None, PUBLIC.replace("ssh", "http https ssh"), None),
}


@pytest.mark.parametrize("shell", SHELLS, ids=" ".join)
@pytest.mark.parametrize("case", CASES | ROUTE_CASES)
def test_names_the_commands_that_open_what_is_closed(
    case: str, shell: list[str], tmp_path: Path
) -> None:
    ufw, firewalld, expected = (CASES | ROUTE_CASES)[case]
    for name, text in (("ufw", ufw), ("firewall-cmd", firewalld)):
        program = tmp_path / name
        program.write_text(STAND_IN.format(text=text) if text else "#!/bin/sh\nexit 1\n")
        program.chmod(0o755)
    lines = f"""
set -eu
PATH={tmp_path}:$PATH
say() {{ echo "==> $*"; }}
. {REPOSITORY}/scripts/firewalls.sh
{"show_closed_ports" if case in CASES else "show_closed_route_ports"}
"""
    done = subprocess.run([*shell, "-c", lines], capture_output=True, text=True, check=False)

    assert (done.returncode, done.stderr) == (0, "")
    assert bool(done.stdout) == bool(expected)
    assert not expected or done.stdout.splitlines()[1].strip().startswith(expected)
