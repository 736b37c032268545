"""Reads Docker's context store: ``contexts/meta/HASH/meta.json`` and ``contexts/tls/HASH/docker/*.pem``."""

import hashlib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from cli.swarmctl.access.credential_file import (
    FILE_BYTES_MAX,
    META,
    TLS_FILES,
    addresses_of,
    own_metadata,
    parse_meta,
)
from cli.swarmctl.client import Client
from cli.swarmctl.credentials.config_file import ConfigFile, config_path
from common.engine_client.client import TLS_PORT, name_and_port
from common.engine_client.endpoints import Endpoints
from common.engine_client.tls import context_from_memory
from common.errors import InvalidInputError, NotFoundError


def current_credential_context(environment: Mapping[str, str]) -> str:
    """The context that ``docker context use`` has chosen, if it was imported from a credential file; else "".

    Raises:
        InvalidInputError: Docker's configuration file is damaged.
    """
    name = ConfigFile(config_path(environment)).read().get("currentContext")
    if not isinstance(name, str):
        return ""
    try:
        meta = parse_meta(_read(_directory("meta", name, environment) / META))
    except ValueError:
        return ""  # missing or damaged, so not known to be a credential
    return name if own_metadata(meta).get("CredentialID") else ""


def context_client(name: str, environment: Mapping[str, str], *, stale: bool) -> Client:
    """The client for a context. As with docker, DOCKER_TLS_VERIFY and DOCKER_CERT_PATH do not apply.

    Raises:
        NotFoundError: there is no such context.
        InvalidInputError: it is damaged, or turns off the verification of certificates.
    """
    meta_path = _directory("meta", name, environment) / META
    if not meta_path.exists():
        raise NotFoundError(
            f'context "{name[:100]}" not found',
            hint="list contexts with `docker context ls`; for a credential file use --access",
        )
    try:
        meta = parse_meta(_read(meta_path))
        host = meta["Endpoints"]["docker"]["Host"]
        tls = _directory("tls", name, environment) / "docker"
        endpoints = _endpoints(meta, tls) if host.startswith("tcp://") else None
    except ValueError as error:
        raise InvalidInputError(f'cannot use context "{name}": {error}') from None
    return Client(host, {}, stale=stale, endpoints=endpoints)


def _endpoints(meta: Mapping[str, Any], tls: Path) -> Endpoints | None:
    """None for TCP without TLS."""
    endpoint = meta["Endpoints"]["docker"]
    if endpoint.get("SkipTLSVerify"):
        raise ValueError("swarmctl always verifies certificates, but it sets SkipTLSVerify")
    ca, certificate, key = (_read(tls / name) for name in TLS_FILES)
    if own_metadata(meta):
        if not ca:
            raise ValueError("its ca.pem is missing; import the credential file again")
        return Endpoints(addresses_of(meta), context_from_memory(ca, certificate, key))
    if not (ca or certificate):
        return None
    host, port = name_and_port(endpoint["Host"].removeprefix("tcp://"))
    address = f"{f'[{host}]' if ':' in host else host}:{port or TLS_PORT}"
    return Endpoints([address], context_from_memory(ca, certificate, key), is_api_port=False)


def _directory(kind: str, name: str, environment: Mapping[str, str]) -> Path:
    digest = hashlib.sha256(name.encode(errors="replace")).hexdigest()
    return config_path(environment).parent / "contexts" / kind / digest


def _read(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            return file.read(FILE_BYTES_MAX)
    except FileNotFoundError:
        return b""
