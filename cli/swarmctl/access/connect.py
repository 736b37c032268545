"""Creates the client for a credential file."""

from cli.swarmctl.access.credential_file import CredentialFile, load
from cli.swarmctl.client import Client
from common.engine_client.endpoints import Endpoints
from common.engine_client.tls import context_from_memory
from common.errors import InvalidInputError, value_errors


def client_for(file: CredentialFile, *, stale: bool = False) -> Client:
    """A client that fails over between the addresses of a credential file or a connection file.

    Raises:
        ValueError: a certificate or the key is damaged.
    """
    context = context_from_memory(file.ca, file.certificate, file.key)
    endpoints = Endpoints(file.addresses, context)
    return Client(f"tcp://{file.addresses[0]}", stale=stale, endpoints=endpoints)


def credential_client(value: str, source: str, *, stale: bool) -> Client:
    """The client for the value of ``--access`` or ``SWARM_ACCESS``.

    Raises:
        InvalidInputError: the file cannot be read, or is damaged.
    """
    if not value.strip():  # a CI secret that is not defined must not select the local socket
        raise InvalidInputError(
            f"{source} is empty", hint="give a credential file or its base64 text, or unset it"
        )
    with value_errors(f"{source}: invalid credential file"):
        return client_for(load(value, source), stale=stale)
