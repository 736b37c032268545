"""The interfaces of network drivers, and of the other parts that a sandbox needs."""

from collections.abc import Collection, Mapping, Sequence
from typing import Protocol

from worker.kernel.net.netns import NetworkNamespace
from worker.network.attachment import Attachment, Join, Sandbox


class Driver(Protocol):
    """A network driver. ``NodeNetwork`` makes one call at a time.

    Every step can be repeated after a crash. ``join`` is part of each start of a container: it blocks for a few
    milliseconds at most, and starts no process.
    """

    def has(self, network_id: str) -> bool:
        """Whether this driver has the network at the moment."""
        ...

    def needs_gateway(self, network_id: str) -> bool:
        """Whether a container that is only on such networks needs the gateway bridge.

        False for internal networks, and for networks with a gateway of their own.
        """
        ...

    async def join(
        self, container_id: str, inside: NetworkNamespace, join: Join, interface: str
    ) -> Attachment:
        """Creates the container's interface with its addresses, and brings it up; without a default route.

        Calling it again returns the same attachment, and repairs what is missing. The attachment has a gateway only if
        packets to other networks may use it.

        Raises:
            NotFoundError: the network is not known here.
            InvalidInputError: a requested address is invalid.
            SystemFailureError: no address is free.
            OSError: the kernel or the disk refused. Nothing of it is left, as for the others.
        """
        ...

    async def leave(
        self, container_id: str, inside: NetworkNamespace, attachment: Attachment
    ) -> None:
        """Takes the container's interface away and frees its address; the container stays on its other networks."""
        ...

    async def forget(self, container_id: str) -> None:
        """Releases everything of a container whose namespace was removed.

        An address is released once the kernel has deleted its link. May be called again, and for unknown containers.
        """
        ...

    async def keep_only(self, places: Mapping[str, Collection[str]]) -> None:
        """Removes the links of all containers on other networks than these: leftovers of a crash."""
        ...


class AttachableNetworks(Protocol):
    """Attaches containers of ``docker run`` to networks of the cluster (implemented by the agent)."""

    async def attach(
        self,
        network: str,
        container_id: str,
        addresses: Sequence[str],
        aliases: Sequence[str],
        *,
        without_ipv6: bool = False,
    ) -> Join:
        """Requests an attachment from the managers. When it returns, this node has the network with all of its records.

        Raises:
            NotFoundError: there is no such network, or it is not attachable.
            InvalidInputError: a requested address is not available.
            UnavailableError: no manager answers.
        """
        ...

    def detach(self, task_id: str) -> None:
        """Releases an attachment. Releasing an unknown one has no effect."""
        ...


class SandboxHook(Protocol):
    """Sets up something in every sandbox, such as a DNS server."""

    async def prepare(self, container_id: str, sandbox: Sandbox) -> None:
        """Called when the sandbox is attached to its networks, which are all in ``sandbox.attachments``.

        Raises:
            SwarmdError: it cannot be done; the container is not started.
        """
        ...

    async def release(self, container_id: str) -> None:
        """Called before a sandbox is removed; may be called again, and for one that was never prepared."""
        ...
