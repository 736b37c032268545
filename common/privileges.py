"""The privileges that every container has, and those that a ``deploy`` credential can be granted. Pure."""

from enum import StrEnum
from typing import Final

DEFAULT_CAPABILITIES: Final = frozenset(
    f"CAP_{name}"
    for name in (
        *("AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD"),
        *("NET_BIND_SERVICE", "NET_RAW", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT"),
    )
)
"""Every container has them unless it drops them."""


class Privilege(StrEnum):
    """The values of ``Grant.PRIVILEGE``. Not in ``common.access``, which the table of labels cannot import."""

    EXEC = "exec"
    PRIVILEGED = "privileged"
    DEVICES = "devices"
    HOST_NETWORK = "host-network"
    HOST_NAMESPACES = "host-namespaces"
    UNCONFINED = "unconfined"
    SYSCTLS = "sysctls"
    LOG_DRIVERS = "log-drivers"
    VOLUME_OPTIONS = "volume-options"
    NETWORK_OPTIONS = "network-options"
    REWIND = "rewind"
