import subprocess
import sys

PROGRAM = """
import sys
from worker.kernel.net import netlink

with netlink._kernel() as kernel:
    assert kernel.link_lookup(ifname="lo") == [1]
assert not {"pyroute2.ndb", "pyroute2.ethtool", "sqlite3"} & set(sys.modules)

from pyroute2 import IPRoute, WireGuard

assert isinstance(kernel, IPRoute) and WireGuard.__name__ == "WireGuard"
"""


def test_only_the_routing_part_of_pyroute2_is_loaded_and_the_rest_stays_available():
    subprocess.run([sys.executable, "-c", PROGRAM], check=True, timeout=60)
