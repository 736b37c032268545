"""Cases: containers that need, or must not get, something of the host's kernel and daemon."""

import shutil

from integration.real_hosts.machine import Machine
from integration.real_hosts.machines import INSTALL_SECONDS_MAX, Machines

OWN_GROUPS = (
    "cd /sys/fs/cgroup && mkdir init && for p in $(cat cgroup.procs); do echo $p >init/cgroup.procs; done; "
    "echo +memory +pids >cgroup.subtree_control && echo ready && exec sleep 1000"
)
"""What docker:dind, kind's nodes and systemd do first."""
ROUTED_PORT = 8081
HOST_PYTHON = "-v /usr:/usr:ro -v /usr/lib:/lib:ro -v /usr/lib64:/lib64:ro hello:1 /usr/bin/python3"
UNIX_SOCKETS = (
    'import socket as s; a = s.socket(s.AF_UNIX); a.bind("/socket"); a.listen(); '
    'b = s.socket(s.AF_UNIX); b.connect("/socket"); b.send(b"x"); assert a.accept()[0].recv(1); s.socketpair()'
)


def own_cgroups(machines: Machines) -> None:
    """A container that makes cgroups of its own, as docker:dind does, goes on being healthy and takes exec."""
    host = machines.installed()
    host.run(
        "swarmctl run -d --name nest --privileged --health-cmd true --health-interval 2s --health-retries 1 hello:1 "
        f"sh -c '{OWN_GROUPS}'"
    )
    host.run_until("swarmctl logs nest | grep ready")
    host.run("swarmctl exec nest cat /proc/self/cgroup")
    host.run_until("swarmctl inspect -f '{{json .State.Health}}' nest | grep '\"healthy\"'")
    host.run("sleep 5; swarmctl ps | grep '(healthy)'")


def traefik(machines: Machines) -> str | None:
    """Traefik with docker.sock mounted sees new containers after a restart and an upgrade of swarmd too."""
    host = machines.installed()
    if not shutil.which("micromamba"):
        return "skipped: there is no micromamba to take Traefik from conda-forge"
    machines.mount_carried(host)
    host.run(
        f"swarmctl run -d --name traefik -p {ROUTED_PORT}:80 -v /mnt/traefik:/traefik:ro "
        "-v /var/run/docker.sock:/var/run/docker.sock redis:1 /traefik --providers.docker "
        "--entrypoints.web.address=:80 --global.checknewversion=false --global.sendanonymoususage=false"
    )
    _is_routed(machines, host, "first")
    host.run("systemctl restart swarmd")
    _is_routed(machines, host, "restarted")
    host.run("cd /root/swarmd && ./install.sh", seconds=INSTALL_SECONDS_MAX)
    _is_routed(machines, host, "upgraded")
    return None


def _is_routed(machines: Machines, host: Machine, name: str) -> None:
    """Runs a container that asks for requests to a host of that name; they arrive."""
    host.run(
        f"swarmctl run -d --name {name} --label 'traefik.http.routers.{name}.rule=Host(`{name}`)' hello:1"
    )
    machines.outside().run_until(
        f"curl -sSf -m 10 -H 'Host: {name}' http://{host.address}:{ROUTED_PORT}/"
    )


def apparmor(machines: Machines) -> None:
    """AppArmor denies containers what docker-default denies; the host's own profiles do not apply to them."""
    check_apparmor(machines.installed())


def check_apparmor(host: Machine) -> None:
    """The checks of the case ``apparmor``, on a host with the image hello:1."""
    host.run(
        "apt-get update -qq && apt-get install -qq -y tcpdump >/dev/null"
        " && grep tcpdump /sys/kernel/security/apparmor/profiles"
    )
    host.run("swarmctl info --format '{{json .SecurityOptions}}' | grep name=apparmor")
    profile = "hello:1 cat /proc/self/attr/current"
    host.run(f"swarmctl run --rm {profile} | grep -E '^(swarmd|docker)-default .enforce.'")
    for unconfined in ("--security-opt apparmor=unconfined", "--privileged"):
        host.run(f"swarmctl run --rm {unconfined} {profile} | grep ^unconfined")
    check = "grep -q default..enforce /proc/self/attr/current"
    host.run(
        f"swarmctl run -d --name probed --health-cmd '{check}' --health-interval 500ms hello:1"
    )
    host.run_until("grep -sx swarmd-spawner /proc/[0-9]*/comm | grep spawner")
    codes = "swarmctl inspect -f '{{range .State.Health.Log}}{{.ExitCode}}{{end}}' probed"
    host.run_until(f"{codes} | grep -x 00000")
    host.run("swarmctl rm -f probed")
    # Each has the capability: it is AppArmor that denies.
    may_mount = "--cap-add SYS_ADMIN --security-opt seccomp=unconfined"
    mount = "hello:1 mount -t tmpfs none /tmp"
    host.run(f"! swarmctl run --rm {may_mount} {mount}")
    host.run(f"swarmctl run --rm {may_mount} --security-opt apparmor=unconfined {mount}")
    host.run(f"swarmctl run --rm {HOST_PYTHON} -c '{UNIX_SOCKETS}'")
    for family in ("AF_ALG", "AF_VSOCK"):
        create = (
            f"{HOST_PYTHON} -c 'import socket as s; s.socket(s.{family}, s.SOCK_SEQPACKET)' 2>&1"
        )
        run = "swarmctl run --rm --security-opt seccomp=unconfined"
        host.run(f"{run} {create} | grep PermissionError")
        host.run(f"! {run} --security-opt apparmor=unconfined {create} | grep PermissionError")
    sysrq = "sh -c 'echo h >/proc/sysrq-trigger'"
    host.run(f"! swarmctl run --rm --security-opt systempaths=unconfined hello:1 {sysrq}")
    host.run("! swarmctl run --rm --pid host --cap-add SYS_PTRACE hello:1 ls /proc/1/root/")
    host.run(
        "swarmctl run --name copy hello:1 sh -c 'mkdir -p /usr/bin; cp /bin/busybox /usr/bin/tcpdump'"
    )
    host.run("swarmctl commit copy tcpdump:1")
    host.run(
        "swarmctl run --rm tcpdump:1 sh -c 'exec -a busybox /usr/bin/tcpdump cat /proc/self/attr/current'"
        " | grep -E '^(swarmd|docker)-default '"
    )
