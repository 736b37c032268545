"""The rules of a task's way back; that they work is shown in integration/networks/test_mesh.py."""

import sys
from dataclasses import replace
from pathlib import Path

import pytest

from common.errors import SystemFailureError
from common.model.endpoint import ClientAddress, PortConfig
from common.protocol.network_records import ServiceRecord
from tests.support.builders import task
from worker.dataplane import return_path
from worker.dataplane.return_path import GATEWAY, ReturnPaths, return_rules
from worker.network.attachment import Attachment, Sandbox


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


def sandbox(name: str, *networks: str) -> Sandbox:
    attachments = tuple(
        Attachment(network=one, network_id=one, interface=f"eth{number}")
        for number, one in enumerate(networks)
    )
    return Sandbox(namespace=name, attachment=attachments[0], attachments=attachments)


def published(address: ClientAddress) -> dict[str, ServiceRecord]:
    port = PortConfig(target_port=80, published_port=8080, client_address=address)
    return {"web": ServiceRecord(service_id="web", network_id="ing", name="web", ports=(port,))}


async def test_tasks_get_a_return_path_only_while_a_port_preserves_client_addresses() -> None:
    done = []
    paths = ReturnPaths(lambda namespace, interface: done.append(f"{namespace} {interface}"))
    await paths.sync(published(ClientAddress.HIDDEN), ["web"])
    await paths.prepare("running", sandbox("running", "app", "ing"))
    await paths.prepare("private", sandbox("private", "app"))
    await paths.prepare("ended", sandbox("ended", "ing"))
    await paths.release("ended")
    assert done == []
    for _ in range(2):
        await paths.sync(published(ClientAddress.PRESERVED), ["web"])
    await paths.prepare("new", sandbox("new", "ing"))
    await paths.sync({}, ["web"])
    await paths.prepare("later", sandbox("later", "ing"))
    assert done == ["running eth1", "new eth0"]


async def test_a_return_path_that_fails_is_tried_again_and_blocks_no_other() -> None:
    done, broken = [], {"a"}

    def ensure(namespace: Path, _interface: str) -> None:
        if namespace.name in broken:
            raise SystemFailureError("refused")
        done.append(namespace.name)

    paths = ReturnPaths(ensure)
    for name in "ab":
        await paths.prepare(name, sandbox(name, "ing"))
    with pytest.raises(SystemFailureError, match="refused"):
        await paths.sync(published(ClientAddress.PRESERVED), ["web"])
    broken.clear()
    await paths.sync(published(ClientAddress.PRESERVED), ["web"])
    assert done == ["b", "a"]
