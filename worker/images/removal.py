"""Decides what ``DELETE /images/{name}`` removes, by Docker's rules. Pure."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from common.images.reference import Reference, is_rehearsal_tag, parse_reference, reference_or_none

_SHORT = 12


@dataclass(frozen=True, slots=True, kw_only=True)
class Usage:
    """A container that is made from the image."""

    container_id: str
    running: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Removed:
    """An untagged name, or a deleted image."""

    untagged: str = ""
    deleted: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Request:
    image_id: str
    reference: str
    name: str
    names: Sequence[str]
    users: Sequence[Usage]
    force: bool


def removal_of(
    *,
    image_id: str,
    reference: str,
    name: str,
    names: Sequence[str],
    users: Sequence[Usage],
    force: bool,
) -> Sequence[Removed] | str:
    """Says what goes, or why nothing may.

    ``name`` is the full name that the request gave, "" when it gave an id. A name that is not the last one just goes.
    """
    request = _Request(
        image_id=image_id, reference=reference, name=name, names=names, users=users, force=force
    )
    if name in names and is_rehearsal_tag(name):  # a rollback may need the same image
        return [Removed(untagged=parse_reference(name).familiar)]
    return _by_name(request) if name in names else _by_id(request)


def _by_name(request: _Request) -> Sequence[Removed] | str:
    """The name; with the last tag of a repository also the digests by which the image is known there."""
    going = [request.name]
    left = [parse_reference(name) for name in request.names if name != request.name]
    repository = parse_reference(request.name).familiar_name
    same = [name for name in left if name.familiar_name == repository]
    if not any(name.tag for name in same):
        going += [str(name) for name in same]
    untagged = [Removed(untagged=parse_reference(name).familiar) for name in going]
    if len(going) < len(request.names):
        return untagged
    if not request.users or (request.force and not any(user.running for user in request.users)):
        return [*untagged, Removed(deleted=request.image_id)]
    if request.force:
        return untagged  # it stays without a name until its containers are gone
    return (
        f'conflict: unable to remove repository reference "{request.reference}" (must force) - container '
        f"{request.users[0].container_id[:_SHORT]} is using its referenced image {_short(request.image_id)}"
    )


def _by_id(request: _Request) -> Sequence[Removed] | str:
    repositories = {parse_reference(name).familiar_name for name in request.names}
    if len(repositories) > 1 and not request.force:
        return _conflict(request, "must be forced", "image is referenced in multiple repositories")
    users = sorted(request.users, key=lambda user: not user.running)
    if users and (users[0].running or not request.force):
        kind = "running" if users[0].running else "stopped"
        return _conflict(
            request,
            "cannot be forced" if users[0].running else "must be forced",
            f"image is being used by {kind} container {users[0].container_id[:_SHORT]}",
        )
    untagged = [Removed(untagged=parse_reference(name).familiar) for name in request.names]
    return [*untagged, Removed(deleted=request.image_id)]


def takes_image(removed: Sequence[Removed], image: str) -> bool:
    """Whether a task could not start with ``image`` afterwards. One with a digest does not need the tag."""
    name = reference_or_none(image)
    familiar = name.tagged().familiar if name else image
    return any(one.deleted or one.untagged == familiar for one in removed)


def spare_names(names: Sequence[Reference], used: Collection[str]) -> Sequence[Reference]:
    """What a prune takes from an image that containers use: the tags that are not ``used``, by their keys.

    If none is used the last one stays. Digests go with the last tag of their repository.
    """
    tags = [name for name in names if name.tag]
    kept = [name for name in tags if name.key in used] or tags[-1:]
    keys, repositories = {name.key for name in kept}, {name.name for name in kept}
    emptied = {name.name for name in tags} - repositories
    return [
        name
        for name in names
        if (name.key not in keys if name.tag else name.name in emptied and name.key not in used)
    ]


def _conflict(request: _Request, force: str, why: str) -> str:
    return f"conflict: unable to delete {_short(request.image_id)} ({force}) - {why}"


def _short(image_id: str) -> str:
    return image_id.removeprefix("sha256:")[:_SHORT]
