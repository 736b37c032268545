"""Changes to the router of a lab host with ``nat="home"``. A power cut of the host resets them."""

import ipaddress
import json

from cli.lab.lab_files import HOSTS_MAX
from cli.lab.links import Switch
from cli.lab.programs import inside, ip, run


def change_public_address(switch: Switch, host: str) -> str:
    """Gives the router the other of its two addresses, which drops its mappings. The host is not notified."""
    port = switch.ports[host]
    listed = run("ip", "-n", port.router, "-4", "-json", "address", "show", "eth0").stdout
    (present,) = json.loads(listed)[0]["addr_info"]
    spare = str(ipaddress.IPv4Address(port.address) + HOSTS_MAX)
    address = spare if present["local"] == port.address else port.address
    lines = [
        "link set eth0 down",
        "address flush dev eth0",
        f"address add {address}/{present['prefixlen']} dev eth0",
        "link set eth0 up",
    ]
    ip(port.router, lines)
    return address


def preserve_ports(switch: Switch, host: str) -> None:
    """Makes new mappings keep their source port, so that hole punching works."""
    rules = "flush chain ip router outbound; add rule ip router outbound oifname eth0 masquerade"
    run(*inside(switch.ports[host].router), "nft", rules)
