"""Guards of the endpoints of containers and execs: a ``deploy`` credential reaches only the containers of its tasks."""

from contextlib import suppress
from typing import Final

from aiohttp import web

from common.access.caller import Caller, needs_admin, needs_grant
from common.access.grants import Grant, is_granted
from common.engine_api.http import flag
from common.errors import InvalidInputError, NotFoundError
from common.privileges import Privilege
from worker.containers.engine import LocalEngine
from worker.containers.record import Container

_PS_ARGUMENTS: Final = ("", "-ef", "aux")


class ContainerGuards:
    """Each guard replaces the name or id prefix in the request by the full id that it has checked."""

    def __init__(self, engine: LocalEngine) -> None:
        self._engine = engine

    async def read(self, request: web.Request, caller: Caller) -> None:
        """Inspect, logs, stats and wait."""
        self._pin(request, caller)

    async def top(self, request: web.Request, caller: Caller) -> None:
        """Other arguments could make the host's ``ps`` show processes outside the container."""
        self._pin(request, caller)
        if request.query.get("ps_args", "") not in _PS_ARGUMENTS:
            raise needs_admin(caller, "ps options other than -ef and aux")

    async def control(self, request: web.Request, caller: Caller) -> None:
        """Signals and resize."""
        _check_covered(self._pin(request, caller), caller)

    async def attach(self, request: web.Request, caller: Caller) -> None:
        """Input to anything but a job is as good as an exec."""
        container = self._pin(request, caller)
        _check_covered(container, caller)
        if flag(request, "stdin") and not container.config.host.stdin_once:
            _check_exec(caller, "the standard input of a service's container")

    async def enter(self, request: web.Request, caller: Caller) -> None:
        """The creation of an exec, and ``cp``."""
        container = self._pin(request, caller)
        _check_exec(caller, "exec and cp")
        _check_covered(container, caller)

    async def forward(self, request: web.Request, caller: Caller) -> None:
        """Port forwarding reaches what an exec reaches, also in the host's network."""
        container = self._pin(request, caller)
        _check_exec(caller, "port forwarding")
        _check_covered(container, caller)

    async def probe(self, request: web.Request, caller: Caller) -> None:
        """A rehearsal needs no grant to check its own routes."""
        container = self._pin(request, caller)
        if container.config.name.partition("_")[0] not in caller.rehearsals:
            _check_exec(caller, "HTTP probes outside of a rehearsal")
        _check_covered(container, caller)

    async def use_exec(self, request: web.Request, caller: Caller) -> None:
        """Start, resize and inspect."""
        exec_id = request.match_info["id"]
        found = self._engine.execs.find(exec_id)
        container = self._engine.get(found.container_id)
        if container is None or found.config.credential_id != caller.credential_id:
            raise NotFoundError(f"No such exec instance: {exec_id}")
        _check_exec(caller, "exec")
        _check_covered(container, caller)

    def _pin(self, request: web.Request, caller: Caller) -> Container:
        reference = request.match_info["id"]
        with suppress(InvalidInputError):  # an ambiguous prefix: the error lists containers
            container = self._engine.find(reference)
            if is_own_container(container, caller):
                request.match_info["id"] = container.id
                return container
        raise NotFoundError(f"No such container: {reference}")


def is_own_container(container: Container, caller: Caller) -> bool:
    """Whether it runs one of the caller's tasks. Labels do not count: an image or a client can set them."""
    return container.config.task_id in caller.scope.tasks


def _check_covered(container: Container, caller: Caller) -> None:
    if not caller.scope.tasks.get(container.config.task_id):
        raise needs_admin(
            caller, f"container {container.config.name}, whose service exceeds its grants"
        )


def _check_exec(caller: Caller, what: str) -> None:
    if not is_granted(caller.rights, Grant.PRIVILEGE, Privilege.EXEC):
        raise needs_grant(caller, what, Grant.PRIVILEGE, Privilege.EXEC)
