"""Case: the write barriers of standbys, moves and backups on Debian's kernel."""

from integration.real_hosts.machines import Machines

SETUP = (
    "tar -xf /mnt/test-tools.tar -C / --skip-old-files && modprobe -a loop xfs btrfs && "
    # systemd disables the io controller if no unit uses it.
    "systemd-run --quiet --unit keep-io --property IOAccounting=yes sleep infinity"
)
HAS_IO_CONTROLLER = "grep -w io /sys/fs/cgroup/cgroup.subtree_control"
PYTEST = (
    "cd /root/swarmd && PYTHONPATH=/root/swarmd:/root/test-tools BLOCKED_SECONDS=2 "
    "python3 -m pytest -q -rs --tb=short --noconftest -c /dev/null --rootdir . -o markers=exhaustive "
    "-p no:cacheprovider integration/volumes/test_observing.py"
)
PYTEST_SECONDS_MAX = 1800.0


def observing(machines: Machines) -> str:
    """On ext4, XFS and Btrfs, a copy of a volume hides no write error and misses no write."""
    host = machines.fresh()
    host.run(SETUP)
    host.run_until(HAS_IO_CONTROLLER)
    output = host.run(f'{PYTEST} 2>&1; echo "exit code $?"', seconds=PYTEST_SECONDS_MAX)
    *_, summary, result = output.splitlines()
    assert result == "exit code 0", f"{summary}\n{output}"
    assert "is not enabled" not in output, f"no write was held up\n{output}"
    return f"Linux {host.ask('uname -r')}: {summary}"
