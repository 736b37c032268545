"""Cases: HAProxy under systemd and behind a firewall, and services that scale with their load."""

from integration.real_hosts.firewalls import SETUP_UFW
from integration.real_hosts.lifecycle import COMPLAINTS
from integration.real_hosts.machines import INSTALL_SECONDS_MAX, Machines

SCRIPTS = (
    'say() { echo "# $*"; }; die() { say "$*"; exit 1; }; '
    "cd /root/swarmd; . scripts/requirements.sh; . scripts/firewalls.sh"
)
GET = "curl -fksS -m 20 --resolve shop.test:443:10.77.0.1 https://shop.test/"
IS_ASLEEP = 'swarmctl service ls | grep sleeping && [ -z "$(swarmctl ps -q)" ]'


def routes(machines: Machines) -> None:
    """The installer's HAProxy starts no service, and serves a route behind ufw through a restart and a reboot."""
    host, outside = machines.installed(), machines.outside()
    host.run(f"({SCRIPTS}; want_haproxy) && haproxy -v", seconds=INSTALL_SECONDS_MAX)
    host.run('! pgrep -x haproxy && [ "$(systemctl is-enabled haproxy)" = disabled ]')
    host.run(SETUP_UFW)
    host.run("swarmctl service create --name web --route shop.test:80 --no-resolve-image hello:1")
    outside.run(f"! {GET}")
    host.run(f"({SCRIPTS}; show_closed_route_ports) | tee /dev/stderr | sh -e")
    outside.run(GET)

    host.run("systemctl stop swarmd.socket swarmd.service")
    outside.run(GET)
    host.run("systemctl start swarmd.socket swarmd.service")
    host.run("swarmctl service update --force --no-resolve-image web")
    outside.run(GET)

    host.reboot()
    outside.run_until(GET)
    host.run(f"! journalctl --no-pager | grep -E '{COMPLAINTS}' | grep -e swarmd -e haproxy")
    host.run("/root/swarmd/install.sh uninstall --force --purge && ! pgrep -x haproxy")


def scaling(machines: Machines) -> None:
    """With cgroup v2, CPU load adds a task; a service sleeps through a reboot, and a request wakes it."""
    host = machines.installed()
    host.run(f"({SCRIPTS}; want_haproxy)", seconds=INSTALL_SECONDS_MAX)
    host.run(
        "swarmctl service create --detach --name busy --limit-cpu 0.05 --autoscale 1:2 --no-resolve-image "
        "hello:1 sh -c 'while :; do :; done'"
    )
    host.run_until("swarmctl service ls | grep busy | grep 2/2")
    host.run("swarmctl service rm busy")

    host.run(
        "swarmctl service create --name web --route shop.test:80 --sleep-after 30s --no-resolve-image hello:1"
    )
    host.run_until(IS_ASLEEP)
    host.run(GET)
    host.run_until(IS_ASLEEP)
    host.reboot()
    host.run_until(f"{IS_ASLEEP} && pgrep -x haproxy")
    host.run_until(GET)
