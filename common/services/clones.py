"""Derives the specs of a clone from those of its source. Pure.

The leader applies it to stored specs, which refer to objects by id, and swarmctl to a planned stack, which has names.
Both get the same result for unchanged files, so a rehearsal replaces only tasks that the real deploy would replace.
What cannot be copied safely is in ``clone_refusals``.
"""

import hashlib
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, NamedTuple, TypeVar

from common.errors import InvalidInputError
from common.labels import table
from common.labels.validation import row_name
from common.model.config import ConfigSpec
from common.model.container_spec import ContainerSpec, Mount, MountType, VolumeOptions
from common.model.copy import changed
from common.model.network import IpamOptions, NetworkSpec
from common.model.secret import SecretSpec
from common.model.service import Replicated, ServiceSpec
from common.model.stack import STACK_LABEL
from common.model.task import NetworkAttachmentConfig
from common.network.driver_options import VNI_OPTION
from common.services import depends_on
from common.services.clone_refusals import is_external, volume_name
from common.services.scaling import autoscale_of

STRIPPED: Final = frozenset(
    row.name
    for row in (
        *(table.RUN_PUBLISH, table.CLIENT_ADDRESS, table.CLIENT_ADDRESS_OF_PORT),
        *(row for row in table.LABELS if row.name.startswith(table.ROUTE.name)),
        *(table.CANARY, table.PROMOTE_AFTER, table.CANARY_WEIGHT),
        *(table.MAX_ERROR_RATE, table.PROMOTE_IDLE),
        *(table.AUTOSCALE, table.AUTOSCALE_CPU, table.AUTOSCALE_REQUESTS),
        *(table.SLEEP_AFTER, table.SLEEP_UPTIME_PATH),
        *(table.VOLUME_STANDBY, table.VOLUME_FAILOVER_MAX_LOSS),
        *(table.BACKUP, table.BACKUP_MODE, table.BACKUP_DUMP, table.BACKUP_TIMEOUT),
    )
)
"""The labels that a clone does not take from its source."""
_OF_OTHER_TOOLS: Final = re.compile(
    r"(traefik|caddy(_\d+)?|swarm\.cronjob|swarm\.autoscaler|ofelia|prometheus|shepherd|gantry|com\.df"
    r"|easyhaproxy|docker-volume-backup|com\.centurylinklabs\.watchtower)($|[._/-])",
    re.IGNORECASE,
)
"""Labels by which proxies, schedulers, monitors, updaters and backup tools would take the copy for production."""
_LOCAL_LOG_DRIVERS: Final = ("", "json-file", "local", "none")
_FILE_NAME_CHARACTERS_MAX: Final = 60
"""Of the 64 of a secret or config, a version such as ``-2`` gets the rest."""
_VERSIONED: Final = re.compile(r"(.*?)((?:-\d+)*)")
Payload = TypeVar("Payload", SecretSpec, ConfigSpec)


@dataclass(frozen=True, slots=True)
class Naming:
    """The names of a clone's objects."""

    source: str
    name: str

    def of(self, name: str, *, strips: bool = True) -> str:
        """Of a service, network or volume. Without ``strips``, one that the clone's own files have named stays."""
        if not strips and self.owns(name):
            return name
        return f"{self.name}_{name.removeprefix(f'{self.source}_')}"

    def of_file(self, name: str, *, strips: bool = True) -> str:
        """Of a secret or config. A long one keeps its end, which has the digest of shipped files and the version."""
        renamed = self.of(name, strips=strips)
        base, version = _VERSIONED.fullmatch(renamed).groups()  # type: ignore[union-attr]  # any name matches
        if renamed == name or len(base) <= _FILE_NAME_CHARACTERS_MAX:
            return renamed
        start = f"{self.name}_{hashlib.sha256(base.encode()).hexdigest()[:8]}"
        return start + base[len(base) - _FILE_NAME_CHARACTERS_MAX + len(start) :] + version

    def of_all(self, noun: str, names: Iterable[str], *, strips: bool = True) -> dict[str, str]:
        """The new name of each; refuses with ``InvalidInputError`` two that would get the same."""
        rename = self.of_file if noun in ("secret", "config") else self.of
        old: dict[str, str] = {}
        for name in names:
            if (other := old.setdefault(new := rename(name, strips=strips), name)) != name:
                raise InvalidInputError(
                    f"the {noun}s {other} and {name} would both be named {new} in the copy",
                    hint="rename one of them",
                )
        return {name: new for new, name in old.items()}

    def owns(self, name: str) -> bool:
        """Whether a name is the clone's. If the source's prefix fits too, the longer one counts."""
        is_source = len(self.source) > len(self.name) and name.startswith(f"{self.source}_")
        return name.startswith(f"{self.name}_") and not is_source

    @property
    def default_network(self) -> str:
        """It takes the place of external networks. It may be the copy of the source's."""
        return f"{self.name}_default"


@dataclass(frozen=True, slots=True, kw_only=True)
class Copies:
    """The objects that the clone has of its own. All others are external."""

    default_network: str
    """The id or name of ``Naming.default_network``."""
    networks: Mapping[str, str] = field(default_factory=dict)
    """The id or name of each copy, by that of the original."""
    secrets: Mapping[str, str] = field(default_factory=dict)
    """The id of each copy, or "", by the name of the original."""
    configs: Mapping[str, str] = field(default_factory=dict)


class Cloned(NamedTuple):
    """A service of a clone."""

    spec: ServiceSpec
    warnings: tuple[str, ...]
    """What may make it behave differently from the original."""


def cloned_spec(spec: ServiceSpec, naming: Naming, copies: Copies, *, strips: bool) -> Cloned:
    """The service as the clone runs it. Check ``clone_refusals.refusals`` of the original first.

    With ``strips`` it is the source's, and loses what would give it production's traffic or work. Without, it is from
    the clone's own files.
    """
    cloner = _Cloner(spec, naming, copies, strips=strips)
    return Cloned(cloner.service(), tuple(f"service {spec.name}: {one}" for one in cloner.warnings))


def volume_names(spec: ServiceSpec) -> list[str]:
    """The named volumes of a service, for ``Naming.of_all``. A name may have placeholders of the task or the node."""
    mounts = (spec.task_template.container_spec or ContainerSpec()).mounts
    return [volume_name(one, spec) for one in mounts if one.type is MountType.VOLUME and one.source]


def cloned_network(
    spec: NetworkSpec, naming: Naming, *, allows_outbound: bool, strips: bool = True
) -> NetworkSpec:
    """The clone's network. It gets a subnet and a VXLAN id of its own."""
    options = {key: value for key, value in spec.driver.options.items() if key != VNI_OPTION}
    return replace(
        spec,
        name=naming.of(spec.name, strips=strips),
        labels={**spec.labels, STACK_LABEL: naming.name},
        driver=replace(spec.driver, options=options),
        internal=spec.internal or not allows_outbound,
        ipam=IpamOptions(),
    )


def default_network(naming: Naming, *, allows_outbound: bool) -> NetworkSpec:
    """``Naming.default_network``, for a source that has none."""
    return cloned_network(NetworkSpec(name="default"), naming, allows_outbound=allows_outbound)


def cloned_payload(spec: Payload, naming: Naming) -> Payload:
    """The copy of a secret or config, with the same data."""
    name, generated = naming.of_file(spec.name), getattr(spec, "generated", None)
    if generated is not None:
        return changed(spec, name=name, generated=replace(generated, stack=naming.name))
    return replace(spec, name=name, labels={**spec.labels, STACK_LABEL: naming.name})


class _Cloner:
    """Transforms one service, and collects the warnings."""

    def __init__(self, spec: ServiceSpec, naming: Naming, copies: Copies, *, strips: bool) -> None:
        self._spec, self._naming, self._copies, self._strips = spec, naming, copies, strips
        self._name = naming.of(spec.name, strips=strips)
        is_renamed = self._name != spec.name
        self._old_name = spec.name if is_renamed else naming.source + spec.name[len(naming.name) :]
        self.warnings: list[str] = []

    def service(self) -> ServiceSpec:
        spec, template = self._spec, self._spec.task_template
        template = replace(
            template,
            container_spec=self._container(template.container_spec or ContainerSpec()),
            networks=self._networks(template.networks or spec.networks),
        )
        labels = self._labels(spec.labels) | {STACK_LABEL: self._naming.name}
        self._rename_in(labels)
        cloned = replace(spec, name=self._name, labels=labels, task_template=template, networks=())
        return self._stripped(cloned) if self._strips else cloned

    def _stripped(self, spec: ServiceSpec) -> ServiceSpec:
        if spec.endpoint_spec is not None:
            spec = replace(spec, endpoint_spec=replace(spec.endpoint_spec, ports=()))
        if table.SCHEDULE.name in spec.labels:  # without the schedule, every deploy would run it
            spec = replace(spec, labels={**spec.labels, table.SCHEDULE_SUSPEND.name: "true"})
        if autoscale := autoscale_of(self._spec):
            spec = replace(spec, mode=Replicated(replicas=autoscale.replicas_min))
        driver = spec.task_template.log_driver
        if driver is not None and driver.name not in _LOCAL_LOG_DRIVERS:
            spec = replace(spec, task_template=replace(spec.task_template, log_driver=None))
        return spec

    def _labels(self, labels: Mapping[str, str]) -> dict[str, str]:
        return {
            key: self._naming.name if key == STACK_LABEL else value
            for key, value in labels.items()
            if not (self._strips and (row_name(key) in STRIPPED or _OF_OTHER_TOOLS.match(key)))
        }

    def _rename_in(self, labels: dict[str, str]) -> None:
        """The labels whose values name objects."""
        naming = self._naming
        for key, value in labels.items():
            if row_name(key) == table.ROUTE_BASIC_AUTH.name and value in self._copies.secrets:
                labels[key] = naming.of_file(value, strips=self._strips)
            elif row_name(key) == table.ROUTE_AUTH.name:
                labels[key] = value.strip().removeprefix(f"{naming.source}/")
        kept = []
        for one in depends_on.known_dependencies(labels):
            is_own = not self._strips and naming.owns(one.service)
            if is_own or one.service.startswith(f"{naming.source}_"):
                kept.append(replace(one, service=naming.of(one.service, strips=self._strips)))
            else:
                self.warnings.append(f"the copy does not wait for {one.service} of another stack")
        labels.pop(depends_on.LABEL, None)
        if kept:
            labels[depends_on.LABEL] = depends_on.label_value(kept)

    def _networks(
        self, attachments: tuple[NetworkAttachmentConfig, ...]
    ) -> tuple[NetworkAttachmentConfig, ...]:
        """Services that have met on an external network meet on the default one."""
        found: dict[str, NetworkAttachmentConfig] = {}
        for one in attachments or (NetworkAttachmentConfig(target="bridge"),):
            if one.target == "none":
                return (one,)
            target = self._copies.networks.get(one.target, self._copies.default_network)
            first = found.get(target, one)
            aliases = tuple(dict.fromkeys((*first.aliases, *one.aliases, self._old_name)))
            found[target] = replace(first, target=target, aliases=aliases)
        if {one.target for one in attachments} - {"bridge", *self._copies.networks}:
            self.warnings.append("the copy joins no external network, and reaches no service there")
        return tuple(found.values())

    def _container(self, container: ContainerSpec) -> ContainerSpec:
        secrets, configs = self._copies.secrets, self._copies.configs

        def renamed(name: str) -> str:
            return self._naming.of_file(name, strips=self._strips)

        return replace(
            container,
            labels=self._labels(container.labels),
            mounts=tuple(map(self._mount, container.mounts)),
            secrets=tuple(
                replace(one, secret_id=secrets[name], secret_name=renamed(name))
                if (name := one.secret_name) in secrets
                else one
                for one in container.secrets
            ),
            configs=tuple(
                replace(one, config_id=configs[name], config_name=renamed(name))
                if (name := one.config_name) in configs
                else one
                for one in container.configs
            ),
        )

    def _mount(self, mount: Mount) -> Mount:
        if mount.type is not MountType.VOLUME or not (mount.source or mount.volume_options):
            return mount
        options = mount.volume_options or VolumeOptions()
        labels = self._labels(options.labels)
        if not mount.source:
            return replace(mount, volume_options=replace(options, labels=labels))
        # The data was copied under the name that the template has in the source.
        old_labels = {**self._spec.labels, STACK_LABEL: self._naming.source}
        name = volume_name(mount, replace(self._spec, name=self._old_name, labels=old_labels))
        renamed = self._naming.of(name, strips=self._strips)
        if is_external(mount, self._spec):
            self.warnings.append(
                f"the copy mounts {renamed} in place of the external volume {name}"
            )
        options = replace(options, labels=labels | {STACK_LABEL: self._naming.name})
        return replace(mount, source=renamed, volume_options=options)
