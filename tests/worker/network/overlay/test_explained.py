import errno
import ipaddress

import pytest

from worker.kernel.net.vxlan import Vxlan
from worker.network.overlay.overlays import explained

DEVICE = Vxlan(vni=4097, port=4789, local=ipaddress.ip_address("192.0.2.1"))
ERRORS = {
    "another device has the identifier": (
        errno.EEXIST,
        "another VXLAN device on this host already uses VNI 4097: if a Docker swarm on this host uses port 4789",
    ),
    "another program has the port": (errno.EADDRINUSE, "UDP port 4789 is in use on this host"),
    "the kernel lacks it": (
        errno.EOPNOTSUPP,
        "the kernel does not support VXLAN or bridge devices",
    ),
}


@pytest.mark.parametrize(("number", "text"), ERRORS.values(), ids=ERRORS)
def test_says_in_the_users_words_what_the_kernel_refused(number: int, text: str) -> None:
    assert explained(OSError(number, "as the kernel says it"), DEVICE).startswith(text)
