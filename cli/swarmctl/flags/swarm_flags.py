"""Flags that several ``swarm`` commands have."""

from typing import Final

from cli.swarmctl.flags import arguments
from cli.swarmctl.flags.declaration import option, unsupported

ADDRESS_FLAGS: Final = (
    option("--advertise-addr ADDRESS[:PORT]", "Advertised address", default=""),
    option(
        "--data-path-addr ADDRESS", "Address or interface to use for data path traffic", default=""
    ),
    option(
        "--availability",
        "Availability of the node",
        choices=("active", "pause", "drain"),
        default="active",
    ),
)
LISTEN_ADDR: Final = option(
    "--listen-addr ADDRESS[:PORT]", "Listen address", default="0.0.0.0:2377"
)
CERT_EXPIRY: Final = option(
    "--cert-expiry DURATION", "Validity period for node certificates", read=arguments.duration
)
EXTERNAL_CA: Final = unsupported("--external-ca", "external certificate authorities")
ENCRYPT_HELP = "Send all overlay traffic through WireGuard, which also works behind NAT"
