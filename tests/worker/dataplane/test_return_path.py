"""The rules of a task's way back; that they work is shown in integration/networks/test_mesh.py."""

import sys
from dataclasses import replace

import pytest

from common.errors import SystemFailureError
from common.model.endpoint import ClientAddress, PortConfig
from tests.support.builders import task
from worker.dataplane import return_path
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


def test_without_the_egress_hook_only_preserved_addresses_are_rejected(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    port = PortConfig(target_port=80, published_port=8080)
    plain = replace(task(), ports=(port,))
    by_option = replace(plain, ports=(replace(port, client_address=ClientAddress.PRESERVED),))
    by_label = replace(plain, service_labels={"swarmd.publish.client-address": "preserve"})
    monkeypatch.setattr(return_path, "has_egress_hook", lambda: True)
    return_path.check_client_addresses(by_option)
    monkeypatch.setattr(return_path, "has_egress_hook", lambda: False)
    return_path.check_client_addresses(plain)
    for preserved in (by_option, by_label):
        with pytest.raises(SystemFailureError, match="port 8080: preserve-source-ip needs"):
            return_path.check_client_addresses(preserved)
