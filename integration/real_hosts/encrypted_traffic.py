"""Case: ``--encrypt-traffic`` with the kernel's WireGuard, in a lab on one machine."""

import json
from statistics import median
from typing import NamedTuple

from integration.real_hosts.machine import Machine
from integration.real_hosts.machines import Machines
from integration.real_hosts.small_hosts import LAB, lab_machine

HOSTS = ("m1", "w1", "w2")
TURNS, TURN_SECONDS, RATIO_MIN = 9, 3, 0.9
OPEN_PORTS = "ufw allow 2377,7946/tcp && ufw allow 4789,51840,51841/udp"
PLANTED = "planted-in-a-request"
FULL_SIZE_PING = "ping -q -c 3 -i 0.2 -W 5 -s 3000"


class End(NamedTuple):
    """A container's network namespace, in which the machine's programs run."""

    enter: str
    address: str


BY_HAND = End("ip netns exec hand1", "172.29.1.1"), End("ip netns exec hand2", "172.29.1.2")


def encrypted_traffic(machines: Machines) -> str:
    """With the kernel's WireGuard, the switch is live, a manager with ufw relays, and throughput is as by hand."""
    machine = lab_machine(machines)
    machine.run(
        "apt-get update -qq && DEBIAN_FRONTEND=noninteractive "
        "apt-get install -qq -y iperf3 tcpdump ufw wireguard-tools >/dev/null"
    )
    machine.run("swarmctl lab up --managers 1 --workers 2 --dispatcher-heartbeat 30s")
    machine.run(f"{LAB} network create -d overlay app")
    machine.run(
        f"{LAB} service create -d --name web --network app --mode global --no-healthcheck -p 8080:80 hello:1"
    )
    tasks = m1, w1, w2 = [_task(machine, host) for host in HOSTS]
    machine.run_until(f"{m1.enter} {FULL_SIZE_PING} {w1.address}")
    machine.run(f"{w1.enter} iperf3 --server --daemon")
    assert _is_readable(machine, m1, w1), "the capture misses plain traffic"

    _switch_under_load(machine, m1, w1, "true")
    assert not _is_readable(machine, m1, w1)
    machine.run("! grep -sx wireguard-go /proc/[0-9]*/comm")
    ratio, summary = _compare_throughput(machine, (m1, w1))

    machine.run(f"{OPEN_PORTS} && ip netns exec lab-m1 ufw --force enable")
    _switch_under_load(machine, m1, w1, "false")
    _switch_under_load(machine, m1, w1, "true")
    machine.run("swarmctl lab set w1 w2 --nat home")
    machine.run_until(f"{LAB} network verify --paths | grep -E '^w2 +w1 .*ms .*through m1'")
    machine.run_until(f"{w2.enter} {FULL_SIZE_PING} {w1.address}")
    relayed = _mbit(machine, w2, w1)
    assert not _is_readable(machine, w2, w1)
    machine.run(f"{LAB} network verify --paths")
    assert [_task(machine, host) for host in HOSTS] == tasks, "a task has restarted"
    machine.run("! grep Traceback /var/lib/swarmd-lab/lab/*/swarmd.log")
    assert ratio >= RATIO_MIN, summary
    return f"{summary}; relayed {relayed:.0f} Mbit/s"


def _task(machine: Machine, host: str) -> End:
    api = f"curl -sSf --unix-socket /run/swarmd-lab/lab/{host}/swarmd.sock http://localhost/containers"
    identity = machine.run_until(f"""{api}/json | grep -oP '"Id": ?"\\K\\w+'""")
    container = json.loads(machine.ask(f"{api}/{identity}/json"))
    address = container["NetworkSettings"]["Networks"]["app"]["IPAddress"]
    return End(f"nsenter -n -t {container['State']['Pid']}", address)


def _is_readable(machine: Machine, client: End, server: End) -> bool:
    """Whether a request between the two appears on the link of w1."""
    matches = machine.run(
        f"""set -e; : >/tmp/tcpdump.log
        ip netns exec lab timeout 120 tcpdump -i w1 --immediate-mode -Uw - >/tmp/link.pcap 2>/tmp/tcpdump.log &
        until grep -q listening /tmp/tcpdump.log; do kill -0 $!; sleep 0.2; done
        {client.enter} curl -sSf -m 30 -H 'Cookie: {PLANTED}' 'http://{server.address}/?[1-5]' >/dev/null
        kill $!; wait; grep -ac {PLANTED} /tmp/link.pcap || true"""
    )
    return int(matches) > 0


def _switch_under_load(machine: Machine, client: End, server: End, value: str) -> None:
    """No request to the published port may fail, and an open connection must carry full segments afterwards."""
    machine.run(
        f"""set -e; rm -f /tmp/switched /tmp/received; trap 'touch /tmp/switched' EXIT
        {server.enter} busybox nc -l -p 9000 -e sh -c 'cat >/tmp/received' &
        until {server.enter} ss -Hltn | grep -q :9000; do sleep 0.2; done
        {client.enter} bash -ec 'exec >/dev/tcp/{server.address}/9000
            until [ -e /tmp/switched ]; do head -c 50000 /dev/zero; sleep 0.5; done
            head -c 1000000 /dev/zero; echo end' &
        until [ -e /tmp/switched ]; do
            ip netns exec lab curl -sSf -m 30 'http://10.124.0.[1-3]:8080/' --fail-early >/dev/null; sleep 0.5
        done & requests=$!
        {LAB} swarm update --encrypt-traffic={value}
        touch /tmp/switched; wait $requests; wait; tail -c 4 /tmp/received | grep -x end""",
        seconds=300,
    )


def _compare_throughput(machine: Machine, tasks: tuple[End, End]) -> tuple[float, str]:
    """The median ratio of adjacent turns, and a summary."""
    machine.run("sh /root/swarmd/integration/real_hosts/wireguard_by_hand.sh")
    machine.run(f"{BY_HAND[1].enter} iperf3 --server --daemon")
    machine.run_until(f"{BY_HAND[0].enter} {FULL_SIZE_PING} {BY_HAND[1].address}")
    turns = [(_mbit(machine, *tasks), _mbit(machine, *BY_HAND)) for _ in range(TURNS)]
    ratios = [ours / by_hand for ours, by_hand in turns]
    ours, by_hand = map(median, zip(*turns, strict=True))
    spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
    summary = f"{ours:.0f} Mbit/s, by hand {by_hand:.0f}: ratio {median(ratios):.2f} ({spread})"
    print(summary, flush=True)
    return median(ratios), summary


def _mbit(machine: Machine, client: End, server: End) -> float:
    command = f"{client.enter} iperf3 -c {server.address} -t {TURN_SECONDS} -i 0 -f k"
    kbit = float(machine.run(f"{command} | grep -oP '[0-9.]+(?= Kbits/sec +receiver)'"))
    assert kbit, "the connection carries no data"
    return kbit / 1000
