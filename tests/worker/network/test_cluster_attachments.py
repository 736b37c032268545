from collections.abc import Sequence

import pytest

from common.errors import UnavailableError
from worker.network.attachment import Attachment, Join
from worker.network.cluster_attachments import ClusterAttachments

OWN = Join(network_id="bridge", network_name="bridge")
SHARED = Join(network_id="shared", network_name="shared", aliases=("db",), gateway_priority=3)
OTHER = Join(network_id="other", network_name="other", address="10.0.0.9")


class Managers:
    """Gives places, but on one network."""

    def __init__(self, refused: str = "") -> None:
        self.refused = refused
        self.asked: list[tuple[str, str, tuple[str, ...], tuple[str, ...]]] = []
        self.given_back: list[str] = []

    async def attach(
        self,
        network: str,
        container_id: str,
        addresses: Sequence[str],
        aliases: Sequence[str],
        *,
        without_ipv6: bool = False,
    ) -> Join:
        self.asked.append((network, container_id, tuple(addresses), tuple(aliases)))
        if network == self.refused:
            raise UnavailableError("no manager")
        address = "" if network == "nodes" else "10.0.0.2"
        return Join(network_id=network, address=address, task_id=f"task of {network}")

    def detach(self, task_id: str) -> None:
        self.given_back.append(task_id)


def visits(managers: Managers | None) -> ClusterAttachments:
    made = ClusterAttachments(lambda network_id: network_id == "bridge")
    made.attachable = managers
    return made


async def test_only_for_networks_of_the_cluster_a_place_is_asked_for() -> None:
    managers = Managers()
    settled = await visits(managers).settle("one", [OWN, SHARED, OTHER], ())
    assert managers.asked == [
        ("shared", "one", (), ("db", "one")),
        ("other", "one", ("10.0.0.9",), ("one",)),
    ]
    assert settled[0] is OWN
    assert (settled[1].address, settled[1].task_id) == ("10.0.0.2", "task of shared")
    assert (settled[1].network_name, settled[1].gateway_priority) == ("shared", 3)


async def test_an_address_that_was_asked_for_stays_where_the_managers_give_none() -> None:
    asked = Join(network_id="nodes", address="10.7.0.7")
    [settled] = await visits(Managers()).settle("one", [asked], ())
    assert (settled.address, settled.task_id) == ("10.7.0.7", "task of nodes")


async def test_a_tasks_place_and_one_that_it_has_are_not_asked_for() -> None:
    managers = Managers()
    present = Attachment(network_id="other", address="10.0.0.7", task_id="t7")
    task = Join(network_id="shared", task_id="t1")
    settled = await visits(managers).settle("one", [task, OTHER], [present])
    assert managers.asked == []
    assert [(join.address, join.task_id) for join in settled] == [("", "t1"), ("10.0.0.7", "t7")]


async def test_what_was_given_is_given_back_when_another_place_cannot_be_had() -> None:
    managers = Managers(refused="other")
    with pytest.raises(UnavailableError):
        await visits(managers).settle("one", [SHARED, OTHER], ())
    assert managers.given_back == ["task of shared"]


async def test_what_is_not_kept_is_given_back_once() -> None:
    managers = Managers()
    made = visits(managers)
    await made.settle("one", [SHARED, OTHER], ())
    made.keep_only("one", ["task of other"])
    made.keep_only("two", ())
    assert managers.given_back == ["task of shared"]
    made.keep_only("one", ())
    made.keep_only("one", ())
    assert managers.given_back == ["task of shared", "task of other"]


async def test_without_a_swarm_nobody_is_asked() -> None:
    assert await visits(None).settle("one", [SHARED], ()) == [SHARED]
