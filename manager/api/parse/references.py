"""Resolves references to secrets, configs and networks in a service spec."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace

from common.errors import ForbiddenError, InvalidInputError, NotFoundError
from common.labels.table import ARCHIVE
from common.model.config import Config
from common.model.container_spec import (
    ConfigReference,
    ContainerSpec,
)
from common.model.network import NODE_NETWORKS
from common.model.secret import Secret
from common.model.service import ServiceSpec
from common.model.task import NetworkAttachmentConfig
from common.network.etc_text import check_alias
from common.services.file_targets import FILES_BYTES_MAX, file_bytes
from common.specs.references import Reference, check_together, parts_of
from manager.store.filtered import unfiltered
from manager.store.state import State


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
    for routing in unfiltered(
        state
    ).routings.values():  # as the store does, but before a deploy begins
        if any(item.secret_id == routing.dns.secret_id for item in spec.secrets):
            from manager.store.dns_secret import refusal  # noqa: PLC0415 - only with a DNS provider

            raise refusal(state.secrets[routing.dns.secret_id])
    size = sum(len(state.secrets[item.secret_id].spec.data) for item in spec.secrets)
    size += sum(
        file_bytes(state.configs[item.config_id].spec.data, is_archive=item.is_archive)
        for item in spec.configs
    )
    if size > FILES_BYTES_MAX:
        raise InvalidInputError(
            f"ContainerSpec: secrets and configs total {size} bytes, more than the limit of {FILES_BYTES_MAX}",
            hint="archives count with their unpacked size"
            if any(item.is_archive for item in spec.configs)
            else None,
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
    """Replaces network names by ids, and moves all networks to the task template. Also marks archives.

    ``is_own`` tells whether there is a node-local network with that name.

    Raises:
        NotFoundError: there is no such network.
        ForbiddenError: it is one of this node alone.
        InvalidInputError: one twice, one that services cannot name, or some that do not go together.
    """
    spec = _with_archives_marked(state, spec)
    given = spec.task_template.networks or spec.networks
    if not given:
        return spec
    resolved = tuple(_resolved(state, attachment, is_own) for attachment in given)
    check_together(resolved)
    template = spec.task_template
    if resolved != template.networks:
        template = replace(template, networks=resolved)
    return replace(spec, task_template=template, networks=())


def _with_archives_marked(state: State, spec: ServiceSpec) -> ServiceSpec:
    """The scheduler and the nodes see only the references. The label of a config never changes."""
    container = spec.task_template.container_spec
    if container is None or not container.configs:
        return spec

    def marked(reference: ConfigReference) -> ConfigReference:
        config = state.configs.get(reference.config_id)
        is_archive = config is not None and ARCHIVE.name in config.spec.labels
        return replace(reference, is_archive=is_archive)

    container = replace(container, configs=tuple(map(marked, container.configs)))
    return replace(spec, task_template=replace(spec.task_template, container_spec=container))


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
