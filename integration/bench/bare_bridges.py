"""What the kernel takes to make and to delete a bridge, without swarmd: prints the processor time of both.

Both grow with the containers of the machine: to delete a file that a bridge has below /sys, the kernel looks into the
/sys of every network namespace.
"""

import ipaddress
import json
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from worker.kernel.net import links, netlink
from worker.kernel.net.netlink_socket import NetlinkSocket

SUBNETS = ipaddress.IPv4Network("198.18.0.0/15")
"""For benchmarks (RFC 2544)."""


def seconds(count: int) -> tuple[float, float]:
    """To make one of some bridges as swarmd makes them, and to delete it."""
    begun = time.thread_time()
    made = [_make(number) for number in range(count)]
    stand = time.thread_time()
    _delete(made)
    return (stand - begun) / count, (time.thread_time() - stand) / count


def _make(number: int) -> int:
    name, address = f"bare{number}", ipaddress.IPv4Interface((int(SUBNETS[256 * number + 1]), 24))
    mac = f"02:42:c6:12:{number:02x}:01"
    with NetlinkSocket() as kernel:
        index = links.create_bridge(kernel, name, mac=mac, mtu=1500)
        kernel.run(links.add_addresses(index, [address]))
    Path(f"/proc/sys/net/ipv6/conf/{name}/addr_gen_mode").write_text("1\n")
    netlink.set_up(index, mtu=1500)
    return index


def _delete(indexes: Sequence[int]) -> None:
    with NetlinkSocket() as kernel:
        for index in indexes:
            links.delete(kernel, index)


if __name__ == "__main__":
    samples, items = map(int, sys.argv[1:])
    print(json.dumps([seconds(items) for _ in range(samples)]))
