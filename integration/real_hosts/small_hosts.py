"""Case: the lab's rented hosts on cgroup v2, with the kernel's WireGuard."""

from integration.real_hosts.machine import Machine
from integration.real_hosts.machines import Machines

LAB = "swarmctl lab exec m1 swarmctl"
CREATE = f"{LAB} service create -d --no-healthcheck --restart-condition none --constraint node.hostname==w1"
HOLD = "(dd if=/dev/zero bs={}M count=1; kill 1) | sleep 9999"
"""Keeps that much memory, since nothing reads the pipe. If it is killed, it signals the task."""
DATABASE = "ps -eo pid,rss,comm | awk '$2 > 150000 && $3 ~ /^(dd|sh)$/ { print $1 }' | grep ."


def lab_machine(machines: Machines) -> Machine:
    """A machine on which ``swarmctl lab`` works."""
    host = machines.fresh()
    host.run("tar -xf /mnt/installed.tar -C /")
    host.run("dpkg -x /srv/packages/busybox-static*.deb /root/bb && cp /root/bb/bin/busybox /bin")
    return host


def small_hosts(machines: Machines) -> str:
    """In a rented lab, both transports find the narrow path, and many small processes are killed before a database."""
    host = lab_machine(machines)
    host.run(
        "swarmctl lab up --rented --drop-fragments --memory 500m --disk 1g --managers 1 --workers 1"
    )
    host.run("grep rbps=2 /sys/fs/cgroup/*w1*/io.max")

    host.run(f"{LAB} network create -d overlay --opt encrypted app")
    host.run(
        f"{CREATE} --name db --network app --reserve-memory 200m --mount src=rows,dst=/rows "
        f"hello:1 sh -c '{HOLD.format(150)}'"
    )
    for path in ("vxlan .* 1400", "wireguard .* 1388"):
        host.run_until(f"{LAB} network verify --paths | grep '{path}'")
    host.run("! grep -sx wireguard-go /proc/[0-9]*/comm")
    database = host.run_until(DATABASE)

    grow = f'trap "exit 137" TERM; while sleep 3; do {HOLD.format(30)} & done'
    host.run(f"{CREATE} --name app hello:1 sh -c '{grow}'")
    error = host.run_until(f"{LAB} service ps --no-trunc app | grep -o 'the host ran out.*'")
    assert host.run(DATABASE) == database, "the database was killed"
    host.run("swarmctl lab down && ! ls -d /sys/fs/cgroup/*w1*")
    return error
