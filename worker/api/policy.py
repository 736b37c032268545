"""What handlers ask about the rights of their client. The guards in ``access`` attach a restricted policy."""

from collections.abc import Mapping
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Final, Protocol

from aiohttp import web

from worker.containers.record import Container
from worker.volumes.volume import Volume

if TYPE_CHECKING:
    from worker.images.confined import ConfinedImages


class BuildHandlers(Protocol):
    """The handlers that share sessions and build ids (``worker.api.build.Builds``)."""

    async def build(self, request: web.Request) -> web.StreamResponse:
        """``POST /build``."""
        ...

    async def cancel(self, request: web.Request) -> web.StreamResponse:
        """``POST /build/cancel``."""
        ...

    async def client_session(self, request: web.Request) -> web.StreamResponse:
        """``POST /build/session``."""
        ...

    async def grpc(self, request: web.Request) -> web.StreamResponse:
        """``POST /grpc``."""
        ...

    async def buildkit_session(self, request: web.Request) -> web.StreamResponse:
        """``POST /session``."""
        ...


class Policy:
    """Allows everything: the policy of the socket and of the role ``admin``."""

    hides_values = False
    """Whether responses omit environment values and build arguments."""
    hides_volume_options = False
    images: "ConfinedImages | None" = None
    """If set, it replaces the image store and the registries."""

    def shows_container(self, _container: Container, /) -> bool:
        """Whether the client may know of a container."""
        return True

    def shows_volume(self, _volume: Volume, /) -> bool:
        """Whether the client may know of a volume."""
        return True

    def check_volume(
        self, name: str, labels: Mapping[str, str], options: Mapping[str, str]
    ) -> None:
        """Raises ``ForbiddenError`` unless the client may create such a volume."""

    def builds(self, shared: BuildHandlers, /) -> AbstractContextManager[BuildHandlers]:
        """The client's build handlers, for the duration of a request."""
        return nullcontext(shared)


POLICY: Final = web.RequestKey("policy", Policy)
UNRESTRICTED: Final = Policy()


def policy_of(request: web.Request) -> Policy:
    """The policy for the client of a request."""
    policy: Policy = request.get(POLICY, UNRESTRICTED)
    return policy
