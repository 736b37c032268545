"""What ``install.sh`` does with the result of the self-test."""

import subprocess
from pathlib import Path

import pytest

REPOSITORY = Path(__file__).parents[2]
STAND_INS = """
need_root() { :; }; need_kernel() { :; }; want_haproxy() { :; }; want_wireguard() { :; }
find_installer() { installer=; }
swarmd_runs() { false; }; release_of() { :; }
need() { echo packages; code=${later:-$code}; }
self_test() { echo why; return "$code"; }
"""
WARNED = ["==> warning: this host cannot serve swarm networks: why", "packages"]
CASES = {
    "a good host": ("code=0", 0, ["packages"]),
    "a bad host is refused before any change": ("code=3", 1, []),
    "the test needs the packages": ("code=1 later=3", 1, ["packages"]),
    "the test cannot run": (
        "code=1",
        0,
        ["packages", "==> warning: cannot run the self-test: why"],
    ),
    "an upgrade": ("code=3; release_of() { echo 0.4.0; }", 0, WARNED),
    "--force": ("code=3 force=yes", 0, WARNED),
    "--no-start": ("code=3 start=no", 0, WARNED),
}


@pytest.mark.parametrize(("setup", "code", "lines"), CASES.values(), ids=CASES)
def test_only_a_new_installation_is_refused(setup, code, lines):
    functions, last_line, _ = (REPOSITORY / "install.sh").read_text().rpartition('\n"$what"\n')
    assert last_line
    command = ["sh", "-c", f"{functions}{STAND_INS}{setup}\ncheck_host", "install.sh"]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout.splitlines()) == (code, lines)
    assert ("swarm networks: why" in done.stderr) == bool(code)
