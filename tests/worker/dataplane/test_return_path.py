"""The rules of a task's way back; that they work is shown in integration/networks/test_mesh.py."""

import sys

from worker.dataplane.return_path import GATEWAY, return_rules


def test_the_gateway_is_no_node() -> None:
    assert str(GATEWAY) == "169.254.127.255"


def test_only_what_came_by_a_node_gets_a_mark() -> None:
    rules = return_rules("eth1").splitlines()
    assert (
        'add rule inet swarmd-mesh mesh-in iifname "eth1" ct direction original @ll,48,32 0x242a9fe '
        "ct mark set @ll,64,32"
    ) in rules


def test_the_mark_is_compared_as_the_machine_reads_it() -> None:
    mark = "0xfea9" if sys.byteorder == "little" else "0xa9fe0000"
    assert f"== {mark} meta mark set ct mark" in return_rules("eth0")
