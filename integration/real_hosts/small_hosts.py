"""Case: the lab's rented hosts on cgroup v2, with the kernel's WireGuard."""

from integration.real_hosts.machines import Machines

LAB = "swarmctl lab exec m1 swarmctl"
CREATE = f"{LAB} service create -d --no-resolve-image --restart-condition none --constraint node.hostname==w1"
HOLD = "dd if=/dev/zero bs={}M count=1 | sleep 9999"
"""Keeps that much memory, since nothing reads the pipe."""


def small_hosts(machines: Machines) -> str:
    """In a rented lab, both transports find the narrow path, and many small processes are killed before a database."""
    host = machines.fresh()
    host.run("tar -xf /mnt/installed.tar -C /")
    host.run("apt-get update -qq && apt-get install -qq -y busybox-static >/dev/null")
    host.run("swarmctl lab up --rented --memory 500m --disk 1g --managers 1 --workers 1")
    host.run("swarmctl lab exec w1 swarmctl image import /mnt/hello.tar hello:1")
    host.run("grep rbps=2 /sys/fs/cgroup/*w1*/io.max")

    host.run(f"{LAB} network create -d overlay --opt encrypted app")
    host.run(
        f"{CREATE} --name db --network app --reserve-memory 200m --mount src=rows,dst=/rows "
        f"hello:1 sh -c '{HOLD.format(150)}'"
    )
    for transport in ("vxlan", "wireguard"):
        host.run_until(f"{LAB} network verify --paths | grep -E '{transport} .* 1(39.|400)'")
    host.run("! grep -sx wireguard-go /proc/[0-9]*/comm")
    host.run_until(f"{LAB} service ps db | grep -E 'Running +Running'")
    database = host.run_until("pidof dd")

    # The task ends with its first process that is killed.
    worker = "(dd if=/dev/zero bs=30M count=1; kill 1) | sleep 9999"
    grow = f'trap "exit 137" TERM; while sleep 3; do {worker} & done'
    host.run(f"{CREATE} --name app hello:1 sh -c '{grow}'")
    error = host.run_until(f"{LAB} service ps --no-trunc app | grep -o 'the host ran out.*'")
    assert host.run("pidof dd") == database, "the database was killed"
    host.run("swarmctl lab down && ! ls -d /sys/fs/cgroup/*w1*")
    return error
