"""Pins the image of a service's spec to its current digest in the registry, as docker's client does."""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from cli.swarmctl.client import ApiError, Client, LostConnectionError
from cli.swarmctl.errors import failure
from cli.swarmctl.flags.flag_tables import Spec
from cli.swarmctl.output.display import echo
from common.aio.backoff import doubling
from common.error_codes import ErrorCode
from common.errors import InvalidInputError
from common.images.reference import parse_reference
from common.labels.table import PULL
from common.system.stopwatch import Stopwatch

REGISTRY_SECONDS_MAX: Final = 60.0
"""Timeout of the registry lookup; after it the service is created without a digest."""
RETRY_SECONDS_MAX: Final = 30.0
"""How long a deploy that waits retries a registry, unless its ``--wait-timeout`` is shorter."""
RETRY_PAUSES: Final = (1.0, 8.0)
_NOT_ACCESSED: Final = """\
image {0} could not be accessed on a registry to record
its digest. Each node will access {0} independently,
possibly leading to different nodes running different
versions of the image.
"""


def with_tag(image: str) -> str:
    """``web`` as ``web:latest``; an invalid reference is returned as it is, for swarmd to reject."""
    try:
        return parse_reference(image).tagged().familiar
    except InvalidInputError:
        return image


class Insistence(NamedTuple):
    """A deploy that waits does not fall back to an earlier image of a tag: its exit code would hide that."""

    wait_seconds: float
    """The ``--wait-timeout``; 0: none."""
    option: str
    """The option that accepts the earlier image."""


def accepts_cached(spec: Spec) -> bool:
    """Whether the pull policy of a service prefers the image that a node has."""
    return (spec.get("Labels") or {}).get(PULL.name) in ("missing", "never")


def pin(client: Client, spec: Spec, insistence: Insistence | None = None) -> "RegistryError | None":
    """Adds the image's digest to a spec, and its platforms to the placement.

    If the lookup fails, the spec keeps its tag, and the error is returned for ``warn_if_unpinned``.

    Raises:
        FailureError: as ``insist``.
    """
    task = spec["TaskTemplate"]
    try:
        image = parse_reference(task["ContainerSpec"]["Image"]).familiar
    except InvalidInputError:
        return None  # swarmd refuses it
    try:
        found = _insisted_facts(client, image, None if accepts_cached(spec) else insistence)
    except RegistryError as error:
        return error
    task["ContainerSpec"]["Image"] = found.image
    if found.platforms:
        task["Placement"] = {**(task.get("Placement") or {}), "Platforms": [*found.platforms]}
    return None


def _insisted_facts(client: Client, image: str, insistence: Insistence | None) -> "RegistryFacts":
    try:
        return registry_facts(client, image)
    except RegistryError as error:
        if insistence is None:
            raise
        return insist(client, error, insistence)


def warn_if_unpinned(error: "RegistryError | None", spec: Spec, revision: int) -> None:
    """Prints Docker's warning after a write, unless the manager has resolved the tag and sent its own warning."""
    if error is None:
        return
    if not revision or PULL.name in (spec.get("Labels") or {}):
        echo(error.docker_warning, err=True)
    elif "@" in error.image:  # the manager does not look up a digest
        echo(f"WARNING: {error}", err=True)


class RegistryError(Exception):
    """The lookup of an image has failed. The text equals the manager's warning for the same cause."""

    def __init__(
        self, image: str, reason: str, code: ErrorCode = ErrorCode.OTHER, status: int = 0
    ) -> None:
        super().__init__(f"image {image} could not be resolved: {reason}")
        self.image, self.code, self.status = image, code, status
        self.docker_warning = f"{_NOT_ACCESSED.format(image)}({reason})\n"
        """True only if the manager does not pin the image."""


class RegistryFacts(NamedTuple):
    """What a registry tells of an image."""

    image: str
    """With its digest."""
    platforms: tuple[Mapping[str, str], ...]
    """As a placement names them; () where it does not say."""


def insist(client: Client, error: RegistryError, insistence: Insistence) -> RegistryFacts:
    """Repeats a failed lookup, if the tag would otherwise mean an earlier image.

    Raises:
        RegistryError: ``error``, if it would not.
        FailureError: the registry stays unavailable.
    """
    if not _would_fall_back(client, error):
        raise error
    seconds = min(RETRY_SECONDS_MAX, insistence.wait_seconds or RETRY_SECONDS_MAX)
    echo(f"WARNING: {error}; retrying for {seconds:g} seconds", err=True)
    stopwatch, pauses = Stopwatch(), doubling(*RETRY_PAUSES)
    until = stopwatch.read() + seconds
    while (left := until - stopwatch.read()) > 0:
        stopwatch.sleep(min(next(pauses), left))
        try:
            return registry_facts(client, error.image)
        except RegistryError as again:
            error = again
    raise failure(
        f"{error}\nNothing was deployed, because the cached image may be outdated. "
        f"Try again, or accept it with {insistence.option}"
    )


def _would_fall_back(client: Client, error: RegistryError) -> bool:
    """Whether a service would get a node's copy of the tag, or the digest that the tag was deployed with.

    Without either, its tasks wait for the registry.
    """
    if "@" in error.image:
        return False
    if error.code is not ErrorCode.REGISTRY_UNAVAILABLE:
        return error.code is ErrorCode.ONLY_CACHED
    tasks = (service["Spec"]["TaskTemplate"] for service in client.get("/services"))
    images = (str((task.get("ContainerSpec") or {}).get("Image", "")) for task in tasks)
    return with_tag(error.image) in {with_tag(image.partition("@")[0]) for image in images}


def registry_facts(client: Client, image: str) -> RegistryFacts:
    """Asks the registry of an image, through swarmd; prints its warning if the image comes from elsewhere.

    Raises:
        RegistryError: it does not answer, or has no such image.
    """
    try:
        given = parse_reference(image)
        found = client.with_timeout(REGISTRY_SECONDS_MAX).get(f"/distribution/{image}/json") or {}
        digest = given.digest or (found.get("Descriptor") or {}).get("digest", "")
        pinned = parse_reference(f"{image.partition('@')[0]}@{digest}")
    except ApiError as error:
        raise RegistryError(image, str(error), error.code, error.status) from None
    except InvalidInputError as error:
        raise RegistryError(image, str(error), error.code) from None
    except LostConnectionError as error:
        raise RegistryError(image, str(error), ErrorCode.REGISTRY_UNAVAILABLE) from None
    for warning in found.get("SwarmdWarnings") or ():
        echo(f"WARNING: {warning}", err=True)
    return RegistryFacts(pinned.familiar, tuple(map(_platform, found.get("Platforms") or [])))


def _platform(item: Mapping[str, Any]) -> dict[str, str]:
    """As a placement names it. All variants of arm count as one, as with docker."""
    architecture = str(item.get("architecture") or "")
    placed = {"Architecture": "" if architecture.lower() == "arm" else architecture}
    return placed | {"OS": str(item.get("os") or "")}
