"""Applies a requested CA configuration to the root CA. Signing is slow: call it in a thread."""

from dataclasses import replace

from common.errors import InvalidInputError, NotImplementedHereError, UnavailableError
from common.model.cluster import CaConfig, RootCa, RootRotation

NO_CERTIFICATE = "if a signing CA key is provided, the signing CA cert must also be provided"
EXTERNAL = "external certificate authorities: not implemented"


def check_ca_config(requested: CaConfig) -> None:
    """Validates a CA config.

    Raises:
        InvalidInputError: a key without its certificate.
        NotImplementedHereError: an authority outside of the swarm is to sign.
    """
    if requested.external_cas:
        urls = ", ".join(one.url for one in requested.external_cas)
        raise NotImplementedHereError(f"{EXTERNAL}: {urls}")
    if requested.signing_ca_key and not requested.signing_ca_cert:
        raise InvalidInputError(NO_CERTIFICATE)
    if requested.signing_ca_cert and not requested.signing_ca_key:
        raise NotImplementedHereError(
            f"{EXTERNAL}: a CA certificate without its key requires one",
            hint="provide the key as well",
        )


def requests_rotation(before: CaConfig, requested: CaConfig) -> bool:
    """Whether a new root CA is requested."""
    return bool(requested.signing_ca_cert) or requested.force_rotate != before.force_rotate


def rotated_root(root: RootCa, requested: CaConfig, now: float) -> RootCa:
    """Starts a rotation to the given root CA or to a new one.

    It replaces a rotation in progress. The present root CA, given again, cancels the rotation.

    Raises:
        InvalidInputError: what is given cannot be a root.
        UnavailableError: the present root has no key here.
    """
    from common.pki.authority import Root, cross_sign, new_root  # noqa: PLC0415 - slow to load
    from common.pki.external_root import read_root  # noqa: PLC0415

    if not root.key:
        raise UnavailableError("this manager does not have the cluster's certificate authority")
    given, key = requested.signing_ca_cert, requested.signing_ca_key
    new = read_root(given, key, now) if given else new_root(now)
    if new.certificate.strip() == root.certificate.strip():
        return replace(root, rotation=None)
    if root.rotation is not None and new.certificate == root.rotation.certificate:
        return root
    old = Root(certificate=root.certificate, key=root.key)
    between = cross_sign(old, new.certificate, now)
    return replace(
        root,
        rotation=RootRotation(certificate=new.certificate, key=new.key, cross_signed=between),
    )


def without_signing_key(requested: CaConfig) -> CaConfig:
    """The CA config to store in the spec: certificate and key are stored elsewhere."""
    return replace(requested, signing_ca_cert="", signing_ca_key="", external_cas=())
