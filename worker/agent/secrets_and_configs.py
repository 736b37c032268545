"""Pure: the files of a task's container, made from the secrets and configs that a manager sent.

Every file goes to the container's tmpfs and nowhere else, so a config that includes a secret needs no special handling.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from common.errors import InvalidInputError
from common.model.config import Config
from common.model.container_spec import (
    ConfigReference,
    ContainerSpec,
    FileTarget,
    SecretReference,
)
from common.model.secret import Secret
from common.services.file_targets import FileTargetError, target_path
from common.services.template import (
    Facts,
    Functions,
    as_text,
    expand,
    expand_file,
    has_secret_variables,
)
from worker.containers.record import ContainerFile

PERMISSIONS = 0o777
"""Only these bits of a mode count: no setuid or setgid files."""
EXPANDED_BYTES_MAX = 5 * 1024 * 1024
"""Bytes of all files of one container after templates are expanded: the most that the runtime accepts."""


class _Source(NamedTuple):
    """A secret or config of one container."""

    kind: Literal["secret", "config"]
    name: str
    target: FileTarget
    payload: Secret | Config
    is_archive: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class SecretsAndConfigs:
    """The secrets and configs that this node has received."""

    secrets: Mapping[str, Secret] = field(default_factory=dict)
    configs: Mapping[str, Config] = field(default_factory=dict)
    is_complete: bool = False
    """Whether the set is complete: what is missing now does not exist."""

    def has_or_never_will(self, spec: ContainerSpec | None) -> bool:
        """Whether all secrets and configs of the container are here, or the missing ones do not exist."""
        return self.is_complete or spec is None or not list(self._missing(spec))

    def files_of(self, spec: ContainerSpec, facts: Facts) -> tuple[ContainerFile, ...]:
        """The files of a container: its secrets, then its configs.

        Raises:
            InvalidInputError: something that it names does not exist, or cannot become a file.
        """
        missing = list(self._missing(spec))
        if missing:
            raise InvalidInputError(f"{missing[0]} not found")
        sources = list(self._sources(spec))
        has_templates = any(source.payload.spec.templating for source in sources)
        functions = (
            _functions(spec, sources, facts, self.env_of(spec, facts)) if has_templates else {}
        )
        files, bytes_left = [], EXPANDED_BYTES_MAX
        for source in sources:
            try:
                data = _data(source, facts, functions, bytes_left)
                files.append(_file(source, data))
            except InvalidInputError as error:
                message = f"{source.kind} {source.name}: {error.message}"
                raise InvalidInputError(message, hint=error.hint) from None
            bytes_left -= len(data)
        return tuple(files)

    def env_of(self, spec: ContainerSpec, facts: Facts) -> tuple[str, ...]:
        """The variables that contain secrets. Call ``files_of`` first."""
        if not has_secret_variables(spec):
            return ()
        from common.services.secret_variables import expand_variables  # noqa: PLC0415

        return expand_variables(spec, facts, self.secrets)

    def secrets_of(self, spec: ContainerSpec, facts: Facts) -> tuple[bytes, ...] | None:
        """The secrets as the container reads them; None if they are not here, or if it cannot start with them."""
        try:
            return tuple(file.data for file in self.files_of(spec, facts)[: len(spec.secrets)])
        except InvalidInputError:
            return None

    def _sources(self, spec: ContainerSpec) -> Iterator[_Source]:
        for secret in spec.secrets:
            target = secret.file or FileTarget(name=secret.secret_name)
            yield _Source("secret", secret.secret_name, target, self.secrets[secret.secret_id])
        for config in spec.configs:
            target = config.file or FileTarget(name=config.config_name)
            payload = self.configs[config.config_id]
            yield _Source("config", config.config_name, target, payload, config.is_archive)

    def _missing(self, spec: ContainerSpec) -> Iterator[str]:
        references: list[SecretReference | ConfigReference] = [*spec.secrets, *spec.configs]
        for reference in references:
            match reference:
                case SecretReference(secret_id=secret_id, secret_name=name):
                    if secret_id not in self.secrets:
                        yield f"secret {name}"
                case ConfigReference(config_id=config_id, config_name=name):
                    if config_id not in self.configs:
                        yield f"config {name}"


def _file(source: _Source, data: bytes) -> ContainerFile:
    target, mode = source.target, source.target.mode & PERMISSIONS
    try:
        path = target_path(source.kind, target.name)
        uid, gid = int(target.uid or "0"), int(target.gid or "0")
    except (FileTargetError, ValueError) as error:
        raise InvalidInputError(str(error)) from None
    return ContainerFile(
        path=path, data=data, uid=uid, gid=gid, mode=mode, is_archive=source.is_archive
    )


def _functions(
    spec: ContainerSpec, sources: Sequence[_Source], facts: Facts, secret_env: Sequence[str]
) -> Functions:
    """SwarmKit's template functions. They see only this container's variables, secrets and configs."""
    env = dict(entry.split("=", 1) for entry in secret_env)
    for name, equals, value in (entry.partition("=") for entry in spec.env):
        if equals:
            env.setdefault(name, expand(value, facts, secret=lambda _: ""))
    stored = {
        (source.kind, _path(source.kind, source.target.name)): source.payload.spec.data
        for source in sources
    }

    def read(kind: Literal["secret", "config"], target: str) -> str | None:
        path = _path(kind, target)
        return as_text(stored[kind, path]) if path and (kind, path) in stored else None

    return {
        "env": lambda name: env.get(name, ""),
        "secret": lambda target: read("secret", target),
        "config": lambda target: read("config", target),
    }


def _path(kind: str, target: str) -> str | None:
    """Targets are compared as paths, since clients send ``key`` or ``/run/secrets/key`` for the same file."""
    try:
        return target_path(kind, target)
    except FileTargetError:
        return None


def _data(source: _Source, facts: Facts, functions: Functions, bytes_max: int) -> bytes:
    """The data, expanded if it is a template. Error messages never contain the data of a secret."""
    spec = source.payload.spec
    if spec.templating is None:
        return spec.data
    if spec.templating.name != "golang":
        raise InvalidInputError(f"unknown template driver {spec.templating.name}")
    data = bytearray()
    for part in expand_file(spec.data, facts, functions, is_secret=source.kind == "secret"):
        data += part
        if len(data) > bytes_max:
            raise InvalidInputError(
                f"the container's secrets and configs expand to more than {EXPANDED_BYTES_MAX} bytes"
            )
    return bytes(data)
