"""Reads the stored root CA: the issuer of new certificates and the trusted roots."""

from functools import lru_cache
from typing import TYPE_CHECKING

from common.errors import UnavailableError
from common.model.cluster import Cluster, RootCa, RootRotation
from common.pki.identity import PeerIdentity
from manager.store.state import State

if TYPE_CHECKING:
    from common.pki.authority import Root  # slow to load


def issuing_root(root: RootCa) -> "Root":
    """The root CA that signs new certificates: during a rotation the next one."""
    from common.pki.authority import Root  # noqa: PLC0415 - slow to load

    following = root.rotation
    if following is None:
        return Root(certificate=root.certificate, key=root.key)
    return Root(certificate=following.certificate, key=following.key, chain=following.cross_signed)


def issuer_key(root: RootCa) -> bytes:
    """The public key (DER) of that root CA. Slow the first time.

    Raises:
        SystemFailureError: the root is damaged.
    """
    return _public_key((root.rotation or root).certificate)


def trust_of(root: RootCa) -> bytes:
    """The trusted roots (PEM): during a rotation both. Slow the first time."""
    return _bundle(root.certificate, b"" if root.rotation is None else root.rotation.certificate)


def trusts(trust_root: str, following: RootRotation) -> bool:
    """Whether a node's trusted roots contain the next one."""
    return following.certificate.strip().decode("ascii", "replace") in trust_root


@lru_cache(maxsize=8)
def _public_key(certificate: bytes) -> bytes:
    from common.pki.certificate import public_key_in  # noqa: PLC0415 - slow to load

    return public_key_in(certificate)


@lru_cache(maxsize=8)
def _bundle(*certificates: bytes) -> bytes:
    from common.pki.certificate import bundle  # noqa: PLC0415 - slow to load

    return bundle(*certificates)


def ca_cluster(state: State) -> Cluster:
    """The cluster with its root CA.

    Raises:
        UnavailableError: this manager has no CA key.
    """
    cluster = state.cluster()
    if cluster is None or not cluster.root_ca.key:
        raise UnavailableError("this manager does not have the cluster's certificate authority")
    return cluster


def sign_certificate(cluster: Cluster, request: bytes, subject: PeerIdentity, now: float) -> bytes:
    """Issues a certificate (PEM) for the key of a certificate request. Slow the first time: call it in a thread.

    Raises:
        InvalidInputError: the request is invalid.
    """
    from common.pki.authority import sign  # noqa: PLC0415 - slow to load

    lifetime = cluster.spec.ca_config.node_cert_expiry_seconds
    return sign(issuing_root(cluster.root_ca), request, subject, now, lifetime)
