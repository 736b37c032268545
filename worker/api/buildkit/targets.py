"""Lets one build use the result of another: bake's ``target:`` contexts, and compose's ``service:`` contexts.

The client expects each result as a graph of operations (LLB), and passes that graph to the dependent build. Ours has
one source operation, whose identifier names the build.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Final

from google.protobuf.message import DecodeError

from common.errors import ConflictError, NotImplementedHereError
from common.images.oci import digest_of
from worker.api.buildkit import messages_pb2 as pb
from worker.build.interfaces import BuiltImage

_SCHEME: Final = "swarmd-build://"
_OPERATIONS: Final = 2
"""The source, and the last one, which selects the result."""


class SharedResult:
    """The result of a build. Its layers stay until that build and all dependent builds have ended."""

    def __init__(self) -> None:
        self.layer_pins = AsyncExitStack()
        self._built: BuiltImage | None = None
        self._is_over = asyncio.Event()
        self._users = 0

    @asynccontextmanager
    async def used(self) -> AsyncIterator[None]:
        """Keeps the layers."""
        self._users += 1
        try:
            yield
        finally:
            self._users -= 1
            if not self._users:
                await self.layer_pins.aclose()

    def finish(self, built: BuiltImage | None) -> None:
        """None: the build failed, or was cancelled. Only the first call counts."""
        if not self._is_over.is_set():
            self._built = built
            self._is_over.set()

    async def wait(self) -> BuiltImage | None:
        """Waits for the build; None if it failed."""
        await self._is_over.wait()
        return self._built

    async def image(self, name: str) -> BuiltImage:
        """Waits for the build behind the context ``name``.

        Raises:
            ConflictError: it failed.
        """
        built = await self.wait()
        if built is None:
            raise ConflictError(f"the build of the context {name} failed")
        return built


def definition_of(ref: str) -> pb.Definition:
    """The graph that stands for the result of a build."""
    source = pb.Operation(source=pb.Source(identifier=_SCHEME + ref)).SerializeToString()
    digest = digest_of(source)
    last = pb.Operation(inputs=[pb.Input(digest=digest)]).SerializeToString()
    return pb.Definition(operations=[source, last], metadata={digest: pb.Nothing()})


def ref_of(definition: pb.Definition) -> str:
    """The build that a graph stands for.

    Raises:
        NotImplementedHereError: ``definition_of`` did not create it.
    """
    identifier = ""
    if len(definition.operations) == _OPERATIONS:
        with suppress(DecodeError):  # refused below
            identifier = pb.Operation.FromString(definition.operations[0]).source.identifier
    if identifier.startswith(_SCHEME):
        return identifier.removeprefix(_SCHEME)
    raise NotImplementedHereError(
        "an input of the build is not the result of another build: LLB is not available",
        hint="use a local bake file",
    )
