"""Requests attachments to networks of the cluster for containers that belong to no task."""

from collections.abc import Callable, Sequence
from dataclasses import replace

from worker.network.attachment import Attachment, Join, names_of
from worker.network.drivers import AttachableNetworks


class ClusterAttachments:
    """The attachments of this node's own containers. After a crash, the agent releases unused ones."""

    def __init__(self, is_own: Callable[[str], bool]) -> None:
        """``is_own`` returns whether a network belongs to this node alone, so that no manager has to be asked.

        Outside of a swarm, networks of the cluster are unknown.
        """
        self._is_own = is_own
        self._given: dict[str, set[str]] = {}
        self.attachable: AttachableNetworks | None = None

    async def settle(
        self,
        container_id: str,
        joins: Sequence[Join],
        present: Sequence[Attachment],
        *,
        name: str = "",
    ) -> Sequence[Join]:
        """Completes the requests: those for networks of the cluster get the attachment that the managers made.

        Raises:
            SwarmdError: a place cannot be had; those asked for here are given back.
        """
        known = {found.network: found for found in present if found.task_id}
        known |= {found.network_id: found for found in present}
        settled: list[Join] = []
        fresh: list[str] = []
        try:
            for join in joins:
                if self.attachable is None or join.task_id or self._is_own(join.network_id):
                    settled.append(join)
                elif join.network_id in known:
                    settled.append(_again(join, known[join.network_id]))
                else:
                    settled.append(await self._ask(self.attachable, container_id, name, join))
                    fresh.append(settled[-1].task_id)
        except BaseException:
            self.give_back(container_id, fresh)
            raise
        return settled

    def give_back(self, container_id: str, task_ids: Sequence[str]) -> None:
        """Releases these attachments."""
        given = self._given.get(container_id, set())
        for task_id in task_ids:
            given.discard(task_id)
            if self.attachable is not None:
                self.attachable.detach(task_id)
        if not given:
            self._given.pop(container_id, None)

    def keep_only(self, container_id: str, task_ids: Sequence[str]) -> None:
        """Releases all other attachments of the container."""
        self.give_back(container_id, sorted(self._given.get(container_id, set()) - {*task_ids}))

    async def _ask(
        self, attachable: AttachableNetworks, container_id: str, name: str, join: Join
    ) -> Join:
        wanted = [address for address in (join.address, join.address6) if address]
        names = names_of(container_id, name, join.aliases)
        place = await attachable.attach(
            join.network_id, container_id, wanted, names, without_ipv6=join.without_ipv6
        )
        self._given.setdefault(container_id, set()).add(place.task_id)
        # Networks whose managers assign no addresses keep the requested ones.
        return replace(
            join,
            network_id=place.network_id,
            network_name=place.network_name or join.network_name,
            address=place.address or join.address,
            address6=place.address6 or join.address6,
            task_id=place.task_id,
        )


def _again(join: Join, found: Attachment) -> Join:
    """The request that leads to the existing attachment."""
    return replace(
        join,
        network_id=found.network_id,
        network_name=found.network,
        address=found.address,
        address6=found.address6,
        task_id=found.task_id,
    )
