"""Which nodes are likely to send overlay traffic across the internet in clear text. Pure."""

from collections.abc import Collection
from typing import Final

from common.model.cluster import traffic_of
from common.network.addresses import ip_address
from manager.cluster.traffic.nat import is_remote, is_translated
from manager.store.state import State

REMEDY: Final = "swarmctl swarm update --encrypt-traffic"


def has_clear_text(state: State) -> bool:
    """Whether some overlay network is not encrypted, and no switch is about to change that."""
    overlays = (network for network in state.networks.values() if network.is_overlay)
    return not (
        traffic_of(state.cluster()).encrypts or all(network.is_encrypted for network in overlays)
    )


def exposure(*, observed: str, advertised: str, data_path: str, own: Collection[str]) -> str:
    """Completes "the node …"; "" if it seems to be on a private network.

    The address that a manager has ``observed`` says nothing about a separate data path. ``own`` are the host's.
    """
    is_separate = data_path not in ("", advertised)
    used = [*filter(is_remote, (data_path, "" if is_separate else observed))]
    if any(is_translated(address, own) for address in used):
        return "is behind NAT"
    return "has a public address" * any(ip_address(address).is_global for address in used)
