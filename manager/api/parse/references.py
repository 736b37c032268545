"""Resolves and validates references to secrets, configs and networks in a service spec."""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace

from common.errors import ForbiddenError, InvalidInputError, NotFoundError
from common.model.config import Config
from common.model.container_spec import (
    ConfigReference,
    ContainerSpec,
    FileTarget,
    SecretReference,
)
from common.model.network import NODE_NETWORKS
from common.model.secret import Secret
from common.model.service import ServiceSpec
from common.model.task import NetworkAttachmentConfig
from common.network.etc_text import check_alias
from common.services.file_targets import FILES_BYTES_MAX, FileTargetError, target_path
from manager.store.state import State

REFERENCES_MAX = 512
"""The most secrets and configs of one container."""
ID_MAX = 2**32 - 2
"""The highest user or group id."""
MODE_MAX = 0o7777
_NUMBER = re.compile(r"[0-9]{1,10}")
Reference = SecretReference | ConfigReference
NETWORKS_MAX = 64
"""The most networks of one service."""


def check_references(spec: ContainerSpec) -> None:
    """Validates the secret and config references of a container.

    Raises:
        InvalidInputError: in Docker's words.
    """
    if not (spec.secrets or spec.configs):
        return
    if len(spec.secrets) + len(spec.configs) > REFERENCES_MAX:
        raise InvalidInputError(
            f"ContainerSpec: more than {REFERENCES_MAX} secrets and configs in one container"
        )
    mounted = {mount.target.rstrip("/") for mount in spec.mounts}
    taken: dict[str, tuple[str, str]] = {}
    references: list[Reference] = [*spec.secrets, *spec.configs]
    for reference in references:
        kind, object_id, name = parts_of(reference)
        if not object_id or not name:
            raise InvalidInputError(f"malformed {kind} reference")
        file = reference.file
        if file is None:
            raise InvalidInputError(f"malformed {kind} reference, no target provided")
        path = _path(kind, file)
        _check_file(kind, name, file)
        if path in taken:
            other, other_name = taken[path]
            kinds = f"{kind} references" if other == kind else "references"
            raise InvalidInputError(
                f"{kinds} '{other_name}' and '{name}' have a conflicting target: '{file.name}'"
            )
        if path in mounted:
            raise InvalidInputError(f"ContainerSpec: duplicate mount point: {path}")
        taken[path] = (kind, name)


def parts_of(reference: Reference) -> tuple[str, str, str]:
    """The kind, id and name of the referenced object."""
    if isinstance(reference, SecretReference):
        return "secret", reference.secret_id, reference.secret_name
    return "config", reference.config_id, reference.config_name


def _path(kind: str, file: FileTarget) -> str:
    if not file.name:
        raise InvalidInputError(
            f"malformed file {kind} reference, invalid target file name provided"
        )
    try:
        return target_path(kind, file.name)
    except FileTargetError as error:
        raise InvalidInputError(f"malformed file {kind} reference: {error}") from None


def _check_file(kind: str, name: str, file: FileTarget) -> None:
    for word, value in (("UID", file.uid), ("GID", file.gid)):
        if not _NUMBER.fullmatch(value) or int(value) > ID_MAX:
            raise InvalidInputError(f"{kind} '{name}': invalid {word} {value!r}: must be a number")
    if not 0 <= file.mode <= MODE_MAX:
        raise InvalidInputError(f"{kind} '{name}': invalid mode {file.mode}")


def check_named_exist(state: State, spec: ContainerSpec | None) -> None:
    """Refuses references to missing secrets and configs, and ids that do not match the name.

    Raises:
        InvalidInputError: in Docker's words; or together they have too many bytes.
    """
    if spec is None or not (spec.secrets or spec.configs):
        return
    for kind, references, table in (
        ("secret", spec.secrets, state.secrets),
        ("config", spec.configs, state.configs),
    ):
        missing = list(_missing(references, table))
        if missing:
            noun = kind if len(missing) == 1 else f"{kind}s"
            raise InvalidInputError(f"{noun} not found: {', '.join(missing)}")
    size = sum(len(state.secrets[item.secret_id].spec.data) for item in spec.secrets)
    size += sum(len(state.configs[item.config_id].spec.data) for item in spec.configs)
    if size > FILES_BYTES_MAX:
        raise InvalidInputError(
            f"ContainerSpec: secrets and configs total {size} bytes, more than the limit of {FILES_BYTES_MAX}"
        )


def _missing(
    references: Iterable[Reference], table: Mapping[str, Secret] | Mapping[str, Config]
) -> Iterator[str]:
    for reference in references:
        _, object_id, name = parts_of(reference)
        found = table.get(object_id)
        if found is None or found.spec.name != name:
            yield name


def with_network_ids(
    state: State, spec: ServiceSpec, is_own: Callable[[str], bool] = lambda _: False
) -> ServiceSpec:
    """Replaces network names by ids, and moves all networks to the task template.

    ``is_own`` tells whether there is a node-local network with that name.

    Raises:
        NotFoundError: there is no such network.
        ForbiddenError: it is one of this node alone.
        InvalidInputError: one twice, one that services cannot name, or some that do not go together.
    """
    given = spec.task_template.networks or spec.networks
    if not given:
        return spec
    resolved = tuple(_resolved(state, attachment, is_own) for attachment in given)
    _check_together(resolved)
    template = spec.task_template
    if resolved != template.networks:
        template = replace(template, networks=resolved)
    return replace(spec, task_template=template, networks=())


def _resolved(
    state: State, attachment: NetworkAttachmentConfig, is_own: Callable[[str], bool]
) -> NetworkAttachmentConfig:
    if attachment.target in NODE_NETWORKS:
        return attachment
    try:
        network = state.find_network(attachment.target)
    except NotFoundError:
        if is_own(attachment.target):
            raise ForbiddenError(
                f"The network {attachment.target} cannot be used with services. Only networks "
                "scoped to the swarm can be used, such as those created with the overlay driver."
            ) from None
        raise
    for alias in attachment.aliases:
        check_alias(alias)
    if network.spec.ingress:
        raise InvalidInputError(
            f'Service cannot be explicitly attached to the ingress network "{network.spec.name}"'
        )
    return replace(attachment, target=network.id)


def _check_together(attachments: Iterable[NetworkAttachmentConfig]) -> None:
    targets = [attachment.target for attachment in attachments]
    if len(targets) > NETWORKS_MAX:
        raise InvalidInputError(
            f"a service cannot be attached to more than {NETWORKS_MAX} networks"
        )
    if len(set(targets)) < len(targets):
        raise InvalidInputError("a service cannot be attached to the same network more than once")
    local = sorted(NODE_NETWORKS.intersection(targets))
    if local and len(targets) > 1:
        raise InvalidInputError(f"network {local[0]} cannot be combined with other networks")
