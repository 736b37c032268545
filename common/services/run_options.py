"""What ``docker run`` has and Docker's services lack, as labels of a service's containers: ``swarmd.run.FLAG``. Pure.

They are labels of the container, not of the service, so that tasks are replaced when they change. Labels of images mean
nothing here: an image cannot give itself rights.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from common.errors import value_errors
from common.labels import table
from common.labels.validation import check_names, parse_values
from common.model.endpoint import HostPort
from common.network.host_ports import ports_at

_PERMISSIONS: Final = re.compile(r"[rwm]{1,3}")
_CDI: Final = re.compile(r"[a-zA-Z][\w.-]*/[a-zA-Z][\w.-]*=[\w.:-]+", re.ASCII)


@dataclass(frozen=True, slots=True, kw_only=True)
class Device:
    """A device of the host: by its path, or by its name in the Container Device Interface (CDI)."""

    source: str
    target: str
    permissions: str = "rwm"

    @property
    def is_cdi(self) -> bool:
        """Whether it is named as ``nvidia.com/gpu=0``."""
        return bool(_CDI.fullmatch(self.source))


@dataclass(frozen=True, slots=True, kw_only=True)
class RunOptions:
    """What the labels ask for; empty: as for any other container."""

    privileged: bool = False
    pid: str = ""
    ipc: str = ""
    uts: str = ""
    cgroupns: str = ""
    userns: str = ""
    device: tuple[Device, ...] = ()
    device_cgroup_rule: tuple[str, ...] = ()
    gpus: str = ""
    """"all", a number, or names with commas between them."""
    cpu_shares: int = 0
    cpuset_cpus: str = ""
    runtime: str = ""
    domainname: str = ""
    cgroup_parent: str = ""
    apparmor: str = ""
    """The name of a profile that the host has loaded."""
    publish: tuple[HostPort, ...] = ()
    """Ports at one address of the host."""


def run_options(labels: Mapping[str, str]) -> RunOptions:
    """What the labels of a container ask for.

    Raises:
        InvalidInputError: it names the label that is unknown or malformed.
    """
    check_names(labels, table.Target.CONTAINER, table.RUN_PREFIX)
    given: dict[str, Any] = {}
    for label, value in parse_values(labels, table.Target.CONTAINER, table.RUN_PREFIX).items():
        option = label.removeprefix(table.RUN_PREFIX).replace("-", "_")
        with value_errors(label):
            given[option] = _CONVERTERS[label](value) if label in _CONVERTERS else value
    return RunOptions(**given) if given else _AS_USUAL


_AS_USUAL = RunOptions()


def _devices(text: str) -> tuple[Device, ...]:
    """``/dev/a:/dev/b:rwm,/dev/c``."""
    return tuple(_device(item.strip()) for item in text.split(",") if item.strip())


def _device(text: str) -> Device:
    if _CDI.fullmatch(text):
        return Device(source=text, target=text)
    source, _, rest = text.partition(":")
    target, _, permissions = rest.partition(":")
    if _PERMISSIONS.fullmatch(target) and not permissions:
        target, permissions = "", target
    found = Device(source=source, target=target or source, permissions=permissions or "rwm")
    is_path = source.startswith("/") and found.target.startswith("/")
    if not is_path or not _PERMISSIONS.fullmatch(found.permissions):
        raise ValueError(f"invalid device {text!r}: use /dev/source:/dev/target:rwm")
    return found


_CONVERTERS: Final[Mapping[str, Callable[[str], Any]]] = {
    table.RUN_PRIVILEGED.name: lambda text: text == "true",
    table.RUN_DEVICE.name: _devices,
    table.RUN_PUBLISH.name: ports_at,
}
"""For the fields of ``RunOptions`` whose type is not that of their label."""
