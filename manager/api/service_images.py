"""Registry credentials of a service and the digest of its image."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from aiohttp import web

from common.engine_api.application import requested_version
from common.errors import InvalidInputError
from common.features import ROLLOUTS, is_enabled
from common.labels.table import PULL
from common.model.service import PinnedImage, Service, ServiceSpec
from common.model.task import with_registry_auth
from common.registry_auth import AUTH_HEADER, decode_credentials
from manager.api.interfaces import LocalEngine
from manager.orchestrator.spec_changes import auth_of, image_of
from manager.store.state import State

VERSION_OF_CLIENTS_THAT_RESOLVE: Final = (1, 30)
"""From this version on clients resolve digests by ``GET /distribution/{name}/json``, and warn themselves."""


async def with_registry_facts(
    spec: ServiceSpec, request: web.Request, engine: LocalEngine, before: Service | None = None
) -> tuple[ServiceSpec, list[str]]:
    """Adds registry credentials to a spec and, for old clients, the digest of a new image.

    Args:
        spec: as the request's body says it.
        request: ``X-Registry-Auth``, ``registryAuthFrom`` and the API's version are read.
        engine: this node's.
        before: the service that is updated.

    Returns:
        The spec and the warnings for the client.

    Raises:
        InvalidInputError: the credentials cannot be read, or there are no earlier ones to keep.
    """
    auth = _sent_auth(request.headers)
    if auth is None:
        auth = "" if before is None else _kept_auth(request.query, before)
    template = with_registry_auth(spec.task_template, auth)
    if template is not spec.task_template:
        spec = replace(spec, task_template=template)
    image = image_of(spec)
    is_new = before is None or image != image_of(before.spec)
    if requested_version(request) >= VERSION_OF_CLIENTS_THAT_RESOLVE or not is_new or "@" in image:
        return spec, []
    resolved = await engine.resolve_image(image, auth)
    return (_with_image(spec, resolved), []) if resolved else (spec, [_no_digest(image)])


async def pinned_image(
    spec: ServiceSpec, state: State, engine: LocalEngine
) -> tuple[PinnedImage, list[str]]:
    """What the tag of a spec's image means now, and the warnings for the client."""
    image = image_of(spec)
    if "@" in image or PULL.name in spec.labels or not is_enabled(state.cluster(), ROLLOUTS):
        return PinnedImage(), []
    resolved = await engine.resolve_image(image, auth_of(spec))
    return PinnedImage(digest=resolved.partition("@")[2]), []


def _sent_auth(headers: Mapping[str, str]) -> str | None:
    """The credentials in a request; "": explicitly none; None: not specified."""
    header = headers.get(AUTH_HEADER, "")
    if not header:
        return None
    return header if decode_credentials(header) else ""


def _kept_auth(query: Mapping[str, str], service: Service) -> str:
    """The credentials that the service keeps."""
    match query.get("registryAuthFrom", ""):
        case "" | "spec":
            return auth_of(service.spec)
        case "previous-spec" if service.previous_spec is not None:
            return auth_of(service.previous_spec)
        case "previous-spec":
            raise InvalidInputError("service does not have a previous spec")
        case _:
            raise InvalidInputError("unsupported registryAuthFrom value")


def _with_image(spec: ServiceSpec, image: str) -> ServiceSpec:
    template = spec.task_template
    if template.container_spec is None:
        return spec
    container = replace(template.container_spec, image=image)
    return replace(spec, task_template=replace(template, container_spec=container))


def _no_digest(image: str) -> str:
    return (
        f"image {image} could not be accessed on a registry to record\n"
        f"its digest. Each node will access {image} independently,\n"
        "possibly leading to different nodes running different\nversions of the image.\n"
    )
