"""The lab's switch."""

import os

from cli.lab.links import BRIDGE, Switch
from integration.support.links import run


def test_a_host_name_may_be_a_prefix_of_a_keyword_of_ip() -> None:
    switch = Switch(f"links{os.getpid()}", "10.126.0.0/24")
    namespace, port = f"{switch.namespace}-a", switch.port(1, "a")
    ports = ("ip", "-n", switch.namespace, "-brief", "link", "show", "master", BRIDGE)
    try:
        switch.make()
        run("ip", "netns", "add", namespace)
        port.plug(namespace)
        assert run(*ports).stdout.startswith("a@")
        port.unplug()
        assert not run(*ports).stdout
    finally:
        run("ip", "netns", "del", namespace, check=False)
        switch.erase()
