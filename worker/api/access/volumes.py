"""Which volumes a ``deploy`` credential may use."""

from collections.abc import Mapping

from aiohttp import web

from common.access.caller import Caller, needs_admin, needs_grant
from common.access.grants import Grant, is_bind_granted, is_granted
from common.access.ownership import own_stack_of
from common.errors import ForbiddenError, NotFoundError
from common.model.stack import STACK_LABEL
from common.privileges import Privilege
from worker.volumes.local import LocalVolumes
from worker.volumes.volume import Volume


class VolumeGuards:
    """Guards of the endpoints of one volume."""

    def __init__(self, volumes: LocalVolumes) -> None:
        self._volumes = volumes

    async def inspect(self, request: web.Request, caller: Caller) -> None:
        """Another stack's volume does not exist: ``docker inspect`` tries the next kind of object only after a 404."""
        name = request.match_info["name"]
        volume = self._volumes.find(name)
        if volume is None or not is_own_volume(volume, caller):
            raise NotFoundError(f"get {name}: no such volume")

    async def use(self, request: web.Request, caller: Caller) -> None:
        """Export and import."""
        name = request.match_info["name"]
        volume = self._volumes.find(name) or Volume(name=name, created_at=0.0)
        if not is_own_volume(volume, caller):
            raise needs_grant(caller, f"volume {name}", Grant.VOLUME, name)
        check_options(name, volume.options, caller)

    async def remove(self, request: web.Request, caller: Caller) -> None:
        """Giving up the writes that a recovery has lost needs the same role as ``volume forget``."""
        await self.use(request, caller)
        if (name := request.match_info["name"]) in caller.scope.undecided_volumes:
            raise ForbiddenError(
                f"credential {caller.name} is not allowed to remove volume {name}: this copy may "
                "have writes that exist nowhere else",
                hint="an administrator can give them up with `swarmctl volume forget`",
            )


def is_own_volume(volume: Volume, caller: Caller) -> bool:
    """Whether a volume is granted, has the name of a stack and no other label, or is an anonymous one of a stack."""
    if volume.is_anonymous and volume.labels.get(STACK_LABEL) in caller.rights.stacks:
        return True
    return _is_named(volume.name, volume.labels, caller)


def check_name(name: str, labels: Mapping[str, str], caller: Caller) -> None:
    """Raises ``ForbiddenError`` unless the caller may create a volume with this name and these labels."""
    if not name:
        raise needs_admin(caller, "a volume without a name")
    if not _is_named(name, labels, caller):
        raise needs_grant(caller, f"volume {name}", Grant.VOLUME, name)
    if STACK_LABEL in labels and labels[STACK_LABEL] not in caller.rights.stacks:
        raise needs_admin(caller, f"the label {STACK_LABEL} of another stack")


def check_options(name: str, options: Mapping[str, str], caller: Caller) -> None:
    """Raises ``ForbiddenError`` unless the caller may use these driver options, which can mount any host path."""
    if not options:
        return
    if not is_granted(caller.rights, Grant.PRIVILEGE, Privilege.VOLUME_OPTIONS):
        what = f"the driver options of volume {name}"
        raise needs_grant(caller, what, Grant.PRIVILEGE, Privilege.VOLUME_OPTIONS)
    flags, device = (
        {word.strip() for word in options.get("o", "").split(",")},
        options.get("device", ""),
    )
    if flags & {"bind", "rbind"} and not is_bind_granted(caller.rights, device, is_read_only=False):
        raise needs_grant(caller, f"the host path of volume {name}", Grant.BIND, device)


def _is_named(name: str, labels: Mapping[str, str], caller: Caller) -> bool:
    stack = "" if name in caller.scope.other_volumes else own_stack_of(caller, name)
    is_own = bool(stack) and labels.get(STACK_LABEL, stack) in caller.rights.stacks
    return is_own or is_granted(caller.rights, Grant.VOLUME, name)
