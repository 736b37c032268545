"""A node's keys on its disk and among the managers; what real devices do is tried in the integration tests."""

import stat
from pathlib import Path

import pytest
from typing_extensions import override

from common.errors import SystemFailureError
from common.model.container_spec import Driver
from common.model.network import Network, NetworkSpec
from common.protocol.network_records import NetworkRecord, NodeRecord, Record, record_key
from tests.support.fake_clock import FakeClock
from tests.support.stepped_clock import YEAR, SteppedClock
from worker.kernel.net.wireguard import Endpoint, PeerState, WireguardDevice, WireguardPeer
from worker.network.encryption import keys
from worker.network.encryption.encryption import LACKING, Encryption
from worker.network.encryption.keys import PERIOD_SECONDS
from worker.network.encryption.peers import Change
from worker.network.encryption.tunnels import Tunnels

DAY = PERIOD_SECONDS
NETWORK = NetworkRecord(
    network=Network(
        id="net",
        spec=NetworkSpec(name="net", driver=Driver(name="overlay", options={"encrypted": ""})),
    )
)


class SilentDevice:
    """Is never opened here."""

    name = "wg"

    async def open(self, namespace: int) -> None:
        raise AssertionError(namespace)

    async def look(self) -> WireguardDevice:
        return WireguardDevice()

    async def configure(self, change: Change) -> None:
        raise AssertionError(change)

    def is_alive(self) -> bool:
        return False

    async def close(self) -> None:
        """Nothing."""

    def forget(self) -> None:
        """Nothing."""


class FailingDevice(SilentDevice):
    """Does what it is told; with ``fails`` it says all the same that it did not."""

    def __init__(self) -> None:
        self.peers: dict[bytes, WireguardPeer] = {}
        self.fails = False

    @override
    async def look(self) -> WireguardDevice:
        allowed = {key: PeerState(allowed=set(peer.allowed)) for key, peer in self.peers.items()}
        return WireguardDevice(peers=allowed)

    @override
    async def configure(self, change: Change) -> None:
        self.peers.update({peer.key: peer for peer in change.upserts})
        if self.fails:
            raise OSError("no")


def records(*more: Record, key: bytes = b"") -> dict[str, Record]:
    own = NodeRecord(node_id="here", number=1, address="192.0.2.1", wireguard_key=key)
    return {record_key(record): record for record in (own, *more)}


async def started(root: Path, clock: FakeClock) -> tuple[Encryption, list[bytes]]:
    configured: list[bytes] = []
    made = Encryption(root, root / "exec", clock, [SilentDevice(), SilentDevice()])
    made.set_node_id("here")
    await made.start(lambda: configured.append(made.public_keys))
    return made, configured


async def test_keys_are_kept_for_the_owner_alone(tmp_path: Path) -> None:
    first, _ = await started(tmp_path, FakeClock(0.0))
    again, _ = await started(tmp_path, FakeClock(50.0))
    assert len(first.public_keys) == 64
    assert again.public_keys == first.public_keys
    path = tmp_path / "wireguard-keys"
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


async def test_damaged_keys_are_set_aside_and_replaced(tmp_path: Path) -> None:
    first, _ = await started(tmp_path, FakeClock(0.0))
    (tmp_path / "wireguard-keys").write_text("{}")

    again, _ = await started(tmp_path, FakeClock(0.0))

    assert len(again.public_keys) == 64
    assert again.public_keys != first.public_keys
    assert [path.read_text() for path in tmp_path.glob("damaged/**/wireguard-keys")] == ["{}"]


async def test_a_new_key_is_told_and_only_then_used(tmp_path: Path) -> None:
    clock = FakeClock(0.0)
    made, configured = await started(tmp_path, clock)
    before = made.public_keys
    await clock.advance(1.5 * DAY)
    await made.tick()
    await made.tick()
    assert configured == [made.public_keys] != [before]
    assert made.public_keys[32:] == before[32:]
    installed = [key.installed for key in keys.unpacked((tmp_path / "wireguard-keys").read_bytes())]
    assert b"".join(map(keys.public_of, installed)) == before
    here = records(key=made.public_keys)
    await made.sync(here, here.keys())
    installed = [key.installed for key in keys.unpacked((tmp_path / "wireguard-keys").read_bytes())]
    assert b"".join(map(keys.public_of, installed)) == made.public_keys


async def test_a_node_without_wireguard_is_none_the_worse_but_for_encrypted_networks(
    tmp_path: Path,
) -> None:
    made = Encryption(tmp_path, tmp_path / "exec", FakeClock(0.0), ())
    made.set_node_id("here")
    await made.start()
    assert made.public_keys == b""
    here = records(NETWORK)
    await made.sync(here, here.keys())
    assert made.namespace() is None
    assert await made.differences() == [("", LACKING)]
    await made.teardown()
    assert not (tmp_path / "wireguard-keys").exists()


async def test_until_its_encryption_is_up_an_encrypted_network_waits(tmp_path: Path) -> None:
    made, _ = await started(tmp_path, FakeClock(0.0))
    with pytest.raises(SystemFailureError, match="not ready"):
        made.namespace()


async def test_a_node_that_has_left_its_cluster_comes_back_with_other_keys(tmp_path: Path) -> None:
    made, configured = await started(tmp_path, FakeClock(0.0))
    before = made.public_keys
    await made.teardown()
    assert made.public_keys == before
    await made.replace_keys()
    assert not {before[:32], before[32:]} & {made.public_keys[:32], made.public_keys[32:]}
    assert configured[-1] == made.public_keys
    again, _ = await started(tmp_path, FakeClock(0.0))
    assert again.public_keys == made.public_keys


async def test_an_address_that_was_told_in_vain_is_told_again(tmp_path: Path) -> None:
    device, private = FailingDevice(), keys.new_private()
    tunnels = Tunnels(tmp_path, [device])

    async def configure(address: str) -> None:
        peer = NodeRecord(node_id="there", number=2, address=address, wireguard_key=b"k" * 64)
        configured = records(peer)
        own = configured["node/here"]
        assert isinstance(own, NodeRecord)
        await tunnels.configure(0, private, own, configured)

    await configure("192.0.2.2")
    device.fails = True
    with pytest.raises(OSError, match="no"):
        await configure("192.0.2.3")
    device.fails = False
    await configure("192.0.2.2")
    assert [peer.endpoint for peer in device.peers.values()] == [Endpoint("192.0.2.2", 51_840)]


async def test_peers_are_configured_again_when_this_node_has_a_new_address(tmp_path: Path) -> None:
    device, private = FailingDevice(), keys.new_private()
    tunnels = Tunnels(tmp_path, [device])
    known = records(
        NodeRecord(node_id="there", number=2, address="192.0.2.2", wireguard_key=b"k" * 64)
    )

    async def configures_peer(address: str) -> bool:
        before = device.peers.get(b"k" * 32)
        await tunnels.configure(
            0, private, NodeRecord(node_id="here", number=1, address=address), known
        )
        return device.peers[b"k" * 32] is not before

    found = [await configures_peer(one) for one in ("192.0.2.1", "192.0.2.1", "192.0.2.9")]
    assert found == [True, False, True]


@pytest.mark.parametrize(("back", "changes"), [(60, 0), (600, 1), (YEAR, 1)])
async def test_a_step_back_replaces_both_keys_once(
    tmp_path: Path, back: float, changes: int
) -> None:
    clock = SteppedClock(2 * YEAR)
    made, configured = await started(tmp_path, clock)
    before = made.public_keys
    clock.skip(3600)
    clock.error = -back
    await made.tick()
    await made.tick()
    assert len(configured) == changes
    assert not any(before[:32] in new or before[32:] in new for new in configured)
