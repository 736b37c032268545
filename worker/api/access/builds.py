"""Builds of ``deploy`` credentials: the allow-list of build options, and separate handlers for each credential."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import fields, replace
from typing import Final

from common.access.caller import Caller, needs_admin, needs_grant
from common.access.grants import SAFE_ULIMITS, Grant, is_granted
from common.privileges import Privilege
from worker.api.policy import BuildHandlers
from worker.build.cache import key_of
from worker.build.context.contexts import Contexts
from worker.build.interfaces import (
    Builder,
    BuildOptions,
    BuiltFiles,
    BuiltImage,
    CacheRecord,
    ClientSecrets,
    Confinement,
    Context,
    Progress,
    PruneOptions,
)
from worker.images.confined import ConfinedImages, ImageSources
from worker.images.registry.address_filter import AddressFilter

ALLOWED_OPTIONS: Final = frozenset(
    {
        "args",
        "credentials",
        "dockerfile",
        "dockerfile_text",
        "extra_hosts",
        "layer_pins",
        "inputs",
        "is_cached",
        "is_classic",
        "labels",
        "limits",
        "platform",
        "pulls",
        "shm_size_bytes",
        "squash",
        "stores_image",
        "target",
        "uncached_stages",
    }
    | {"cache_from", "contexts"}  # their images are checked like those of FROM
)
CHECKED_OPTIONS: Final = frozenset({"names", "network", "security_options", "ulimits"})
REFUSED_OPTIONS: Final = frozenset({"cgroup_parent", "confinement"})
"""Like these, an option without a permission must have its default."""
_NETWORKS: Final = frozenset({"", "default", "bridge", "none"})
_DEFAULTS: Final = BuildOptions()


def check_build(options: BuildOptions, caller: Caller, images: ConfinedImages) -> None:
    """Raises ``ForbiddenError`` unless the caller's rights cover all options."""
    for name in options.names:
        images.check_write(name)
    if options.network == "host":
        _check_privilege(caller, "the build option --network host", Privilege.HOST_NETWORK)
    elif options.network not in _NETWORKS:
        raise needs_admin(caller, f"the build option --network {options.network}")
    if options.security_options:
        _check_privilege(caller, "the build option --security-opt", Privilege.UNCONFINED)
    for limit in options.ulimits:
        if limit.name not in SAFE_ULIMITS:
            raise needs_admin(caller, f"the build option --ulimit {limit.name}")
    for option in sorted({one.name for one in fields(options)} - ALLOWED_OPTIONS - CHECKED_OPTIONS):
        if getattr(options, option) != getattr(_DEFAULTS, option):
            raise needs_admin(caller, f"the build option --{option.replace('_', '-')}")


def _check_privilege(caller: Caller, what: str, privilege: Privilege) -> None:
    if not is_granted(caller.rights, Grant.PRIVILEGE, privilege):
        raise needs_grant(caller, what, Grant.PRIVILEGE, privilege)


class ConfinedBuilder:
    """Implements ``worker.build.interfaces.Builder`` for one credential; the builds of all clients pass it."""

    def __init__(
        self, builder: Builder, sources: ImageSources, address_filter: AddressFilter, caller: Caller
    ) -> None:
        self._builder, self._sources, self._filter = builder, sources, address_filter
        self.caller = caller
        """As of its latest request."""

    async def build(
        self, options: BuildOptions, context: Context, secrets: ClientSecrets, progress: Progress
    ) -> BuiltImage:
        """Checks the options, and builds in the cache namespace of the caller's stacks."""
        images = ConfinedImages(self._sources, self.caller)
        check_build(options, self.caller, images)
        confinement = Confinement(
            cache_namespace=key_of(*sorted(self.caller.lasting_stacks)),
            images=images,
            address_filter=self._filter,
        )
        confined = replace(options, confinement=confinement)
        return await self._builder.build(confined, context, secrets, progress)

    def files(self, built: BuiltImage) -> BuiltFiles:
        """The files of one of its results."""
        return self._builder.files(built)

    async def cache(self) -> Sequence[CacheRecord]:
        """Refused: the records show the instructions of all stacks."""
        raise needs_admin(self.caller, "the build cache")

    async def prune(self, options: PruneOptions) -> tuple[Sequence[str], int]:  # noqa: ARG002 - the protocol's
        """Refused."""
        raise needs_admin(self.caller, "the build cache")


class CredentialBuilds:
    """Gives each credential its own build handlers, and so its own sessions, build ids and uploads.

    All their state belongs to open requests, so they are dropped with the credential's last one.
    """

    def __init__(
        self,
        builder: Builder,
        contexts: Contexts,
        sources: ImageSources,
        address_filter: AddressFilter,
        create: Callable[[Builder, Contexts], BuildHandlers],
    ) -> None:
        self._builder, self._contexts, self._create = builder, contexts, create
        self._sources, self._filter = sources, address_filter
        self._open: dict[str, tuple[ConfinedBuilder, BuildHandlers]] = {}
        self._requests = Counter[str]()

    @contextmanager
    def of(self, caller: Caller) -> Iterator[BuildHandlers]:
        """The caller's handlers, for the duration of a request."""
        key = caller.credential_id
        if key not in self._open:
            builder = ConfinedBuilder(self._builder, self._sources, self._filter, caller)
            contexts = self._contexts.confined(key, self._filter)
            self._open[key] = builder, self._create(builder, contexts)
        builder, handlers = self._open[key]
        builder.caller = caller
        self._requests[key] += 1
        try:
            yield handlers
        finally:
            self._requests[key] -= 1
            if not self._requests[key]:
                del self._requests[key], self._open[key]
