"""What the encryption of traffic means for a node that joins. Pure."""

from typing import TYPE_CHECKING

from common.errors import ForbiddenError
from common.features import MESH
from common.model.cluster import traffic_of
from manager.cluster.traffic.exposure import REMEDY, exposure, has_clear_text
from manager.store.state import State

if TYPE_CHECKING:
    from manager.cluster.node_ca.server import CertificateRequest


def check(state: State, request: "CertificateRequest") -> None:
    """Raises ``ForbiddenError`` if the node would get tasks that reach nothing."""
    traffic = traffic_of(state.cluster())
    if (traffic.encrypts or traffic.is_switching) and not request.can_encrypt:
        remedy = (
            "install wireguard-go, and restart swarmd"
            if MESH in request.features
            else "upgrade swarmd"
        )
        raise ForbiddenError(f"this swarm encrypts all traffic, and this host cannot: {remedy}")


def warnings(state: State, request: "CertificateRequest", caller: str) -> list[str]:
    """For the user who joins the node."""
    text = exposure(
        observed=caller,
        advertised=request.address,
        data_path=request.data_path_address,
        own=request.source_addresses,
    )
    warning = (
        f"this node {text}, and its overlay traffic is not encrypted, including requests that arrive by HTTPS: "
        f"run `{REMEDY}` on a manager"
    )
    return [warning] if text and has_clear_text(state) else []
