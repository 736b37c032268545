"""Which address replaces one that the host has lost."""

from dataclasses import replace
from pathlib import Path

import pytest

from cli.swarmd.node.address_history import (
    FORMER_MAX,
    AddressHistory,
    HistoryFile,
    followed,
    lost_addresses,
    recorded,
)
from cli.swarmd.node.state_directory import Membership

OLD, NEW, ANCHOR = "192.0.2.1", "192.0.2.2", "10.0.0.5"
BEFORE = {"eth0": [OLD, ANCHOR], "eth1": ["198.51.100.1"]}
MANAGER = Membership(
    node_id="n", member_id="m", address=OLD, port=2377, data_path_address=OLD, listen_host=OLD
)
HISTORY = recorded(AddressHistory(), MANAGER, BEFORE)
CASES = {
    "nothing has changed": (BEFORE, OLD),
    "another address was added": ({"eth0": [NEW, OLD]}, OLD),
    "the interface has a new address": ({"eth0": [ANCHOR, NEW]}, NEW),
    "the address is on another interface": ({"eth0": [NEW], "bond0": [OLD]}, OLD),
    "only an address remains that it always had": ({"eth0": [ANCHOR]}, OLD),
    "it has two new addresses": ({"eth0": [NEW, "192.0.2.3"]}, OLD),
    "another family and link-local do not count": ({"eth0": ["2001:db8::1", "169.254.9.9"]}, OLD),
    "the interface is gone": ({"eth1": [NEW]}, OLD),
}


@pytest.mark.parametrize(("own", "expected"), CASES.values(), ids=CASES)
def test_follows(own, expected) -> None:
    after = followed(HISTORY, MANAGER, own)
    assert (after.address, after.data_path_address, after.listen_host) == (expected,) * 3
    assert followed(recorded(HISTORY, after, own), after, own) == after


def test_a_separate_data_path_stays() -> None:
    before = replace(MANAGER, data_path_address="198.51.100.1", listen_host="0.0.0.0")
    history = recorded(AddressHistory(), before, BEFORE)
    assert followed(history, before, BEFORE | {"eth0": [NEW]}) == replace(before, address=NEW)


def test_an_address_behind_nat_is_never_lost() -> None:
    before = Membership(node_id="n", address="203.0.113.1")
    history = recorded(AddressHistory(), before, BEFORE)
    assert lost_addresses(history, {"eth0": [NEW]}) == []
    assert followed(history, before, {"eth0": [NEW]}) == before


def test_an_address_stays_lost_over_a_restart() -> None:
    assert lost_addresses(recorded(HISTORY, MANAGER, {}), {}) == [OLD]


def test_a_manager_remembers_its_last_addresses() -> None:
    history = HISTORY
    for number in (2, 3, 4, 5, 6, 3):
        history = recorded(history, replace(MANAGER, address=f"192.0.2.{number}"), {})
    assert history.former == tuple(f"192.0.2.{number}:2377" for number in (2, 4, 5, 6))
    assert len(history.former) == FORMER_MAX
    assert recorded(history, replace(MANAGER, member_id=""), {}).former == ()


def test_the_file_keeps_it_and_may_be_damaged(tmp_path: Path) -> None:
    file = HistoryFile(tmp_path / "addresses")
    file.write(HISTORY)
    assert file.read() == HISTORY
    (tmp_path / "addresses").write_bytes(b"\xc1")
    assert file.read() == AddressHistory()
