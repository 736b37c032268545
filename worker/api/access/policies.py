"""The policies of the roles ``view`` and ``deploy``, and the guards that attach them to a request."""

import os
from collections.abc import Mapping
from contextlib import AbstractContextManager

from aiohttp import web
from typing_extensions import override

from common.access.caller import Caller
from common.access.grants import Grant, is_granted
from common.privileges import Privilege
from worker.api.access.builds import CredentialBuilds, check_build
from worker.api.access.containers import is_own_container
from worker.api.access.volumes import check_name, check_options, is_own_volume
from worker.api.parse.build import BUILDKIT, build_request
from worker.api.policy import POLICY, BuildHandlers, Policy
from worker.containers.record import Container
from worker.images.confined import ConfinedImages, ImageSources
from worker.volumes.volume import Volume


class ViewPolicy(Policy):
    """Shows all objects, without values that can be secret."""

    hides_values = hides_volume_options = True


class DeployPolicy(Policy):
    """Confines one request to the caller's stacks and grants."""

    def __init__(self, caller: Caller, images: ConfinedImages, builds: CredentialBuilds) -> None:
        self._caller, self._builds = caller, builds
        self.images = images
        self.hides_volume_options = not is_granted(
            caller.rights, Grant.PRIVILEGE, Privilege.VOLUME_OPTIONS
        )

    @override
    def shows_container(self, container: Container, /) -> bool:
        return is_own_container(container, self._caller)

    @override
    def shows_volume(self, volume: Volume, /) -> bool:
        return is_own_volume(volume, self._caller)

    @override
    def check_volume(
        self, name: str, labels: Mapping[str, str], options: Mapping[str, str]
    ) -> None:
        check_name(name, labels, self._caller)
        check_options(name, options, self._caller)

    @override
    def builds(self, _shared: BuildHandlers, /) -> AbstractContextManager[BuildHandlers]:
        return self._builds.of(self._caller)


class RoleGuards:
    """The guards that do not concern an object in the path."""

    def __init__(self, sources: ImageSources, builds: CredentialBuilds) -> None:
        self._sources, self._builds = sources, builds

    async def view(self, request: web.Request, _caller: Caller) -> None:
        """Attaches a ``ViewPolicy``."""
        request[POLICY] = ViewPolicy()

    async def deploy(self, request: web.Request, caller: Caller) -> None:
        """Attaches a ``DeployPolicy``."""
        request[POLICY] = DeployPolicy(caller, ConfinedImages(self._sources, caller), self._builds)

    async def check_build_request(self, request: web.Request, caller: Caller) -> None:
        """Refuses before the upload; the builder checks again. A BuildKit client would hang on so early an error."""
        if request.query.get("version") != BUILDKIT:
            wanted = build_request(request.query, "", cpus=os.cpu_count() or 1)
            check_build(wanted.options, caller, ConfinedImages(self._sources, caller))
