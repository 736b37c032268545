"""Waits for the first overlay probes of a node that has just joined."""

from http import HTTPStatus
from typing import Final

from cli.swarmctl.client import ApiError, CannotConnectError, Client
from common.network.data_path import WIREGUARD_PORTS, Transport
from common.system.stopwatch import Stopwatch

WAIT_SECONDS_MAX: Final = 7.0
"""WireGuard repeats a lost handshake after five seconds."""
_PAUSE_SECONDS_MIN: Final = 0.02


def probe_warnings(client: Client, stopwatch: Stopwatch | None = None) -> list[str]:
    """A warning for each transport on which no node answers. One answer is enough: other nodes may be down."""
    stopwatch = stopwatch or Stopwatch()
    began = stopwatch.read()
    while True:
        try:
            paths = client.get("/swarmd/networks/report").get("Paths", [])  # not from 0.4.0
        except (ApiError, CannotConnectError) as error:
            is_docker = isinstance(error, ApiError) and error.status == HTTPStatus.NOT_FOUND
            return [] if is_docker else [f"cannot check the overlay network: {error}"]
        answered: dict[bool, bool] = {}
        for path in paths or ():
            is_encrypted = path["Transport"] == Transport.WIREGUARD
            answered[is_encrypted] = answered.get(is_encrypted) or path["Answered"]
        warnings = [_silence(is_encrypted=key) for key, value in answered.items() if not value]
        if paths is None:
            warnings = ["the overlay network is not set up yet: run `swarmctl status` on a manager"]
        if not warnings or (waited := stopwatch.read() - began) >= WAIT_SECONDS_MAX:
            return warnings
        stopwatch.sleep(max(_PAUSE_SECONDS_MIN, waited / 10))


def _silence(*, is_encrypted: bool) -> str:
    networks, ports = "overlay networks", "the data path port (UDP 4789 by default)"
    if is_encrypted:
        networks, ports = "encrypted networks", "UDP ports {} and {}".format(*WIREGUARD_PORTS)
    return (
        f"this node cannot reach other nodes on {networks}: open {ports} between the nodes; "
        "if its address is wrong, run `swarmctl swarm set-address --advertise-addr ADDRESS`"
    ) + (
        "" if is_encrypted else "; behind a home router, the swarm needs --encrypt-traffic instead"
    )
