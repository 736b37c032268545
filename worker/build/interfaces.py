"""What a build is given, and whom it tells: the interface between the builder and the APIs in front of it.

```
 worker/api/build.py   (POST /build)           ┐                     ┌─ dockerfile/  text → instructions
 worker/api/buildkit/  (POST /grpc, /session)  ├─▶ Builder.build ────┼─ plan.py      instructions → steps
                                               ┘      │              └─ solve.py     steps → layers
                                 Progress ◀───────────┘
```
"""

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from common.errors import SwarmdError
from common.images.oci import Descriptor
from common.images.reference import Reference
from common.images.registry_auth import Credentials
from common.model.container_spec import Ulimit
from worker.runtime.bundle import CgroupLimits

if TYPE_CHECKING:
    from worker.images.confined import ConfinedImages
    from worker.images.registry.address_filter import AddressFilter


class BuildFailedError(SwarmdError):
    """A step of a build failed."""

    def __init__(
        self, message: str, *, exit_code: int = 1, line: int = 0, command: str = ""
    ) -> None:
        super().__init__(message)
        self.command = command
        """The command that failed; "" if it is another kind of step."""
        self.exit_code = exit_code
        """Of the command that failed."""
        self.line = line
        """Of the Dockerfile; 0 is unknown."""


class Context(Protocol):
    """The files that a build may copy: of the client, of a repository or of an archive."""

    async def directory(self, paths: Sequence[str]) -> Path:
        """A directory with at least these files ("src", "*.txt"; "." is all), as far as they exist.

        It belongs to the context, is not written to, and may hold anything: links out of it are not to be followed.
        ``.dockerignore`` is applied already. Called again it gives the same directory, with more in it.

        Raises:
            InvalidInputError: the client sends nonsense, or too much.
            UnavailableError: the client is gone.
        """
        ...

    async def read(self, path: str) -> bytes | None:
        """A file of the context, such as the Dockerfile, whatever ``.dockerignore`` says; None if there is none."""
        ...


class ClientSecrets(Protocol):
    """Secrets and ssh agents of the client (``docker build --secret --ssh``), and its logins."""

    async def credentials(self, registry: str) -> Credentials | None:
        """The client's login for a registry ("docker.io"), where the options have none; None if it has none either."""
        ...

    async def secret(self, secret_id: str) -> bytes | None:
        """A secret; None if the client has none by this id."""
        ...

    async def ssh_agent(self, agent_id: str) -> Path | None:
        """A unix socket that leads to an agent of the client while the build runs; None if it forwards none."""
        ...


class NoSecrets:
    """A client that has no secrets."""

    async def credentials(self, registry: str) -> Credentials | None:  # noqa: ARG002 - the protocol's
        """None."""
        return None

    async def secret(self, secret_id: str) -> bytes | None:  # noqa: ARG002 - the protocol's
        """None."""
        return None

    async def ssh_agent(self, agent_id: str) -> Path | None:  # noqa: ARG002 - the protocol's
        """None."""
        return None


@dataclass(frozen=True, slots=True, kw_only=True)
class Confinement:
    """What the Dockerfile of a ``deploy`` credential may reach."""

    cache_namespace: str
    """Cache records and cache mounts are shared only within it."""
    images: "ConfinedImages"
    address_filter: "AddressFilter"
    """For the sources of ADD."""


@dataclass(frozen=True, slots=True, kw_only=True)
class BuildOptions:
    """What to build (the flags of ``docker build``)."""

    dockerfile: str = "Dockerfile"
    """Its path in the context."""
    dockerfile_text: str | None = None
    """Its text, when it is not in the context."""
    target: str = ""
    """The stage to build, by name or number; "" is the last."""
    names: tuple[Reference, ...] = ()
    """The image's new names; () leaves it without one."""
    args: Mapping[str, str | None] = field(default_factory=dict)
    """None is a variable that the client does not have: it counts as not given."""
    labels: Mapping[str, str] = field(default_factory=dict)
    platform: str = ""
    """"linux/arm64"; "" is this node's."""
    contexts: Mapping[str, "Context | str"] = field(default_factory=dict)
    """Named contexts (``--build-context``): files, or the name of an image."""
    is_cached: bool = True
    """False: no step is taken from the cache (``--no-cache``)."""
    uncached_stages: frozenset[str] = frozenset()
    """Stages that are built anew (``--no-cache-filter``)."""
    cache_from: tuple[str, ...] = ()
    """Images whose layers may stand for steps with the same history."""
    pulls: bool = False
    """Whether base images are looked up in their registry though they are here (``--pull``)."""
    squash: bool = False
    network: str = ""
    """Of the RUN steps: "" or "default", "none", "host", or the name of a network."""
    extra_hosts: tuple[str, ...] = ()
    """"name:address"."""
    limits: CgroupLimits = field(default_factory=CgroupLimits)
    cgroup_parent: str = ""
    shm_size_bytes: int = 0
    ulimits: tuple[Ulimit, ...] = ()
    security_options: tuple[str, ...] = ()
    credentials: Mapping[str, Credentials] = field(default_factory=dict)
    """By registry, as of ``X-Registry-Config``; that of the hub is "docker.io"."""
    is_classic: bool = False
    """As with Docker's classic builder, VOLUME creates its directory for RUN, and an empty image is refused."""
    inputs: Mapping[str, "BuiltImage"] = field(default_factory=dict)
    """Results of other builds, by the ids that ``contexts`` has for them."""
    stores_image: bool = True
    """False: the result is not added to the node's images."""
    layer_pins: AsyncExitStack | None = None
    """Keeps the result's layers until the caller closes it."""
    confinement: Confinement | None = None

    @property
    def address_filter(self) -> "AddressFilter | None":
        """That of the confinement."""
        return self.confinement.address_filter if self.confinement else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Step:
    """A step of a running build, for its display."""

    id: str
    """A digest ("sha256:…"): the same step of the same build has the same one."""
    name: str
    """"[build 2/4] RUN make", as BuildKit names it."""
    instruction: str
    """"RUN make", expanded, as the classic builder shows it."""
    number: int
    """From 1, over all steps of this build, in the order of the file."""
    count: int
    stage: str = ""
    needs: tuple[str, ...] = ()
    """Ids of the steps that it stands on."""
    first_line: int = 0
    """In the Dockerfile; 0: it has no line there."""
    last_line: int = 0


class Progress(Protocol):
    """Hears how a build goes on. Steps of independent stages run side by side; nothing here waits for the client."""

    def planned(self, steps: Sequence[Step]) -> None:
        """All steps of the build, in the order of the file, with their instructions as written.

        Once a step has started, its variables are replaced. Instructions of ONBUILD are not among them: each comes with
        an id of its own and the number of its FROM.
        """
        ...

    def started(self, step: Step) -> None:
        """A step begins."""
        ...

    def output(self, step: Step, stream: int, data: bytes) -> None:
        """Output of the step's command: 1 is stdout, 2 stderr."""
        ...

    def transferred(self, step: Step, what: str, current: int, total: int) -> None:
        """How much of something (a layer, a download) is there; ``total`` 0 is unknown."""
        ...

    def ended(self, step: Step, *, image_id: str = "", is_cached: bool = False) -> None:
        """A step is done. ``image_id`` names its result where it has one, in short or in full."""
        ...

    def failed(self, step: Step, reason: str) -> None:
        """A step failed, and the build with it."""
        ...

    def warned(self, message: str, line: int = 0) -> None:
        """Something the author should know."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class BuiltImage:
    """What a build has made."""

    id: str
    """"sha256:…" of its config."""
    manifest_digest: str
    config: bytes = field(repr=False)
    layers: tuple[tuple[str, Descriptor | None], ...] = ()
    """Diff ids and blobs, lowest first."""


class BuiltFiles(Protocol):
    """The file system of a build's result."""

    def archive(self) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """As a tar archive."""
        ...

    def root(self) -> AbstractAsyncContextManager[int]:
        """As a descriptor of a read-only directory."""
        ...


@dataclass(frozen=True, slots=True, kw_only=True)
class CacheRecord:
    """An entry of the build cache (``docker system df -v``, ``docker builder prune``)."""

    id: str
    type: str
    """"regular", "source.local", "exec.cachemount"."""
    description: str
    size_bytes: int
    created_at: float
    last_used_at: float
    use_count: int
    in_use: bool
    is_shared: bool
    """Whether an image has the same layer."""
    parents: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class PruneOptions:
    """What ``docker builder prune`` removes."""

    all: bool = False
    """Also what was used lately or belongs to images."""
    keep_bytes: int = 0
    """Removes the oldest until the rest is not larger; 0 removes all that may go."""
    unused_for_seconds: float = 0.0
    ids: frozenset[str] = frozenset()


class Builder(Protocol):
    """Builds images (``worker.build.builder``)."""

    async def build(
        self, options: BuildOptions, context: Context, secrets: ClientSecrets, progress: Progress
    ) -> BuiltImage:
        """Builds an image; cancelled, it ends at once and leaves only the cache.

        Raises:
            InvalidInputError: the Dockerfile or an option is wrong; names file and line.
            BuildFailedError: a step failed; it has its exit code.
            SwarmdError: an image cannot be had, the disk is full, …
        """
        ...

    def files(self, built: BuiltImage) -> BuiltFiles:
        """The files of a result whose layers ``BuildOptions.holds`` keeps."""
        ...

    async def cache(self) -> Sequence[CacheRecord]:
        """The entries of the build cache."""
        ...

    async def prune(self, options: PruneOptions) -> tuple[Sequence[str], int]:
        """Removes entries of the cache; gives their ids and the bytes freed."""
        ...
