"""Case: a kernel whose modules are incomplete, as in the cloud images of Rocky Linux 10."""

from integration.real_hosts.cluster import workstation
from integration.real_hosts.machines import START_SECONDS_MAX, Machines, allow_slow_start


def self_test(machines: Machines) -> str:
    """Without br_netfilter the installer stops and names the package; a running node recovers once it is loaded."""
    host = machines.fresh()
    module = host.ask("modinfo -n br_netfilter").strip()
    host.run(f"mv {module} /root/module && dpkg-query -W >/root/packages")
    refusal = host.run("! /root/swarmd/install.sh 2>&1").strip()
    assert refusal.count("is missing") == 1, refusal
    assert "br_netfilter is missing: run `apt-get install --reinstall linux-image-6." in refusal
    with workstation(machines, [host]) as swarmctl:
        manager = f"--manager=root@{host.name},advertise-addr={host.address}"
        assert "br_netfilter is missing" in swarmctl("cluster", "create", manager, exit_code=1)
    host.run("test ! -e /opt/swarmd && dpkg-query -W | cmp - /root/packages")

    host.run("tar -xf /mnt/installed.tar -C /")
    allow_slow_start(host)
    host.run("systemctl daemon-reload && systemctl enable --now swarmd", seconds=START_SECONDS_MAX)
    machines.make_swarm(host)
    host.run_until("swarmctl status 2>&1 | grep 'br_netfilter is missing'")
    daemon = host.run("systemctl show -p MainPID swarmd")

    host.run(f"mv /root/module {module} && modprobe br_netfilter")
    host.run_until("swarmctl status")
    host.run("swarmctl service create -d --name web --publish 8080:80 --no-resolve-image hello:1")
    host.run_until(f"curl -sSf -m 10 http://{host.address}:8080/")
    assert host.run("systemctl show -p MainPID swarmd") == daemon, "swarmd was restarted"
    return refusal
