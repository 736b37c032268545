"""The privileges that a ``deploy`` credential can be granted. Pure."""

from enum import StrEnum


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
