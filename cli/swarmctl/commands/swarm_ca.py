"""swarmctl swarm ca: displays the root CA certificate, or rotates it and shows the progress."""

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Any

from cli.swarmctl.client import ApiError, CannotConnectError, Client, current_client
from cli.swarmctl.errors import failure, wrong_usage
from cli.swarmctl.flags.declaration import command, option, switch
from cli.swarmctl.flags.shared_flags import NO_PROGRESS
from cli.swarmctl.flags.swarm_flags import CERT_EXPIRY, EXTERNAL_CA
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.live import LiveLines
from cli.swarmctl.output.table import show_warnings
from common.system.stopwatch import Stopwatch

PEM_BYTES_MAX = 32 * 1024
"""Size limit of a certificate or key file."""
_OF_ROTATION = {"ca_cert": "--ca-cert", "ca_key": "--ca-key", "cert_expiry": "--cert-expiry"}
POLL_SECONDS = 0.2
RECONNECT_SECONDS = 15.0
"""How long swarmd may be unreachable before the command gives up."""
BAR_WIDTH = 40


@command(
    switch(
        "--rotate",
        "Rotate the swarm CA; if no certificate or key is provided, new ones are generated",
    ),
    option(
        "--ca-cert FILE", "Path to the PEM-formatted root CA certificate to use for the new cluster"
    ),
    option("--ca-key FILE", "Path to the PEM-formatted root CA key to use for the new cluster"),
    switch("-d --detach", "Exit immediately instead of waiting for the root rotation to converge"),
    NO_PROGRESS,
    CERT_EXPIRY,
    EXTERNAL_CA,
)
def ca(*, rotate: bool, detach: bool, quiet: bool, **given: Any) -> None:  # noqa: ANN401
    """Display and rotate the root CA."""
    client = current_client()
    swarm = client.get("/swarm")
    if not rotate:
        for name, flag in _OF_ROTATION.items():
            if given[name] is not None:
                raise wrong_usage(f"`{flag}` flag requires the `--rotate` flag to update the CA")
        _show_root(swarm)
        return
    spec = _changed(swarm["Spec"], given)
    if not detach:
        _refuse_credential(client)
    show_warnings(client.post("/swarm/update", spec, version=str(swarm["Version"]["Index"])))
    if not detach:
        _wait(client, quiet=quiet)


def _refuse_credential(client: Client) -> None:
    """A credential stops working when the rotation completes, and cannot renew itself then."""
    try:
        own = client.get("/swarmd/access/self")
    except ApiError as error:
        if error.status == HTTPStatus.NOT_FOUND:  # no credential, or release 0.1.0
            return
        raise
    raise failure(
        f"the rotation would lock out credential {own['Name']} and all others: run it on a manager "
        "or through ssh, where you can renew them afterwards. To rotate anyway, add --detach"
    )


def _changed(spec: dict[str, Any], given: dict[str, Any]) -> dict[str, Any]:
    certificate, key = _read(given["ca_cert"]), _read(given["ca_key"])
    if certificate and not key:
        raise wrong_usage("the --ca-cert flag requires that a --ca-key flag be provided as well")
    config = {**spec.get("CAConfig", {}), "SigningCACert": certificate, "SigningCAKey": key}
    if not certificate and not key:
        config["ForceRotate"] = config.get("ForceRotate", 0) + 1
    if given["cert_expiry"] is not None:
        config["NodeCertExpiry"] = given["cert_expiry"]
    return {**spec, "CAConfig": config}


def _read(path: str | None) -> str:
    if path is None:
        return ""
    try:
        with Path(path).open("rb") as file:
            data = file.read(PEM_BYTES_MAX + 1)
        text = data.decode("ascii")
    except OSError as error:
        raise failure(f"cannot read {path}: {error.strerror}") from error
    except UnicodeDecodeError:
        raise failure(f"{path} is not in PEM format") from None
    if len(data) > PEM_BYTES_MAX:
        raise failure(f"{path} is larger than {PEM_BYTES_MAX} bytes")
    if not text.strip():
        raise failure(f"{path} is empty")
    return text


def _wait(client: Client, *, quiet: bool) -> None:
    wait_for_rotation(client, quiet=quiet)
    if not quiet:
        _show_root(client.get("/swarm"))


def _show_root(swarm: dict[str, Any]) -> None:
    root = (swarm.get("TLSInfo") or {}).get("TrustRoot", "").strip()
    if not root:
        raise failure("no CA information available")
    echo(root)


@dataclass(frozen=True, slots=True, kw_only=True)
class RotationProgress:
    """Progress of a root CA rotation."""

    digest: str
    """Digest of the trusted root; the old one during a rotation."""
    certificates: int
    """Nodes whose certificate is issued by the new root."""
    roots: int
    """Nodes that trust only the new root; 0 while the rotation is in progress."""
    nodes: int
    is_over: bool


def judge(swarm: Mapping[str, Any], nodes: Sequence[Mapping[str, Any]]) -> RotationProgress:
    """Compares the TLS info of the nodes with that of the swarm. Pure."""
    wanted = swarm.get("TLSInfo") or {}
    rotates = bool(swarm.get("RootRotationInProgress"))
    has = [(node.get("Description") or {}).get("TLSInfo") or {} for node in nodes]
    issuer = ("CertIssuerPublicKey", "CertIssuerSubject")
    certificates = sum(all(one.get(key) == wanted.get(key) for key in issuer) for one in has)
    roots = sum(one.get("TrustRoot") == wanted.get("TrustRoot") for one in has)
    digest = hashlib.sha256(str(wanted.get("TrustRoot", "")).encode()).hexdigest()
    return RotationProgress(
        digest=f"sha256:{digest}",
        certificates=certificates,
        roots=0 if rotates else roots,
        nodes=len(nodes),
        is_over=not rotates and certificates == roots == len(nodes),
    )


def lines_of(progress: RotationProgress) -> list[str]:
    """The progress lines that Docker prints."""
    return [
        f"desired root digest: {progress.digest}",
        f"  rotated TLS certificates:  {_bar(progress.certificates, progress.nodes)}",
        f"  rotated CA certificates:   {_bar(progress.roots, progress.nodes)}",
    ]


def _bar(done: int, nodes: int) -> str:
    full = BAR_WIDTH * done // nodes if nodes else 0
    head = ">" if 0 < full < BAR_WIDTH else ""
    return f"[{'=' * (full - len(head))}{head}{' ' * (BAR_WIDTH - full)}] {done}/{nodes} nodes"


def wait_for_rotation(client: Client, *, quiet: bool, stopwatch: Stopwatch | None = None) -> None:
    """Waits until the rotation is complete on every node.

    Raises:
        CannotConnectError: swarmd is unreachable for longer than a restart takes.
        KeyboardInterrupt: the user interrupts the wait; the rotation continues, and a message says so.
    """
    screen = LiveLines() if not quiet else None
    try:
        for progress in _looks(client, stopwatch or Stopwatch()):
            if screen is not None:
                lines = lines_of(progress)
                screen.show(lines, {line.partition(":")[0]: line for line in lines})
            if progress.is_over:
                return
    except KeyboardInterrupt:
        echo(
            "Operation continuing in background.\nUse `swarmctl swarm inspect` to check progress.",
            err=True,
        )
        raise
    finally:
        if screen is not None:
            screen.close()


def _looks(client: Client, stopwatch: Stopwatch) -> Iterator[RotationProgress]:
    """Polls the progress; tolerates a restart of swarmd."""
    answered = stopwatch.read()
    while True:
        try:
            yield judge(client.get("/swarm"), client.get("/nodes"))
            answered = stopwatch.read()
        except CannotConnectError:
            if stopwatch.read() - answered > RECONNECT_SECONDS:
                raise
        stopwatch.sleep(POLL_SECONDS)
