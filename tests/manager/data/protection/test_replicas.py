"""The replicas of a protected stack share their volume, with all control loops in virtual time."""

from common.model.node import Availability
from common.model.service import Replicated
from manager.volumes.warnings import service_warnings
from tests.support.protected import SHOP, protect
from tests.support.standby_site import site


def hosts(found, service="web"):
    return sorted(key.partition("@")[2] for key in found.rows(service))


async def test_new_replicas_stay_with_the_one_copy_through_a_failover_and_a_drain():
    async with site(SHOP, ("w2", "w3")) as found:
        await protect(found.world)
        await found.made.create("web", "uploads", labels=SHOP)
        await found.made.write("b")
        await found.world.change_spec("web", mode=Replicated(replicas=3))
        await found.advance(60)
        assert found.rows("web") == {f"{slot}@w1": ["b uploads 1"] for slot in (1, 2, 3)}
        assert service_warnings(found.state, found.state.services["web"]) == []
        [standby] = found.state.standbys.values()
        assert standby.names == ("data", "uploads", "wal")
        await found.lose()
        await found.advance(90)
        [host] = hosts(found, "db")
        assert hosts(found) == [host] * 3
        await found.change_node(host, availability=Availability.DRAIN)
        await found.advance(90)
        [last] = {"w2", "w3"} - {host}
        assert found.rows("web") == {f"{slot}@{last}": ["b uploads 1"] for slot in (1, 2, 3)}


async def test_replicas_that_start_together_create_one_copy():
    async with site({}, ("w2", "w3")) as found:
        await protect(found.world)
        await found.made.create("web", "uploads", mode=3, labels=SHOP)
        assert hosts(found) == hosts(found)[:1] * 3 != []


async def test_separate_copies_and_volumes_of_slots_stay_spread():
    async with site({}, ("w2", "w3")) as found:
        await found.made.create("web", "uploads", mode=3, labels=SHOP)
        await found.made.write("b")
        before = found.rows("web")
        await protect(found.world)
        await found.made.create("etcd", "etcd-{{.Task.Slot}}", mode=3, labels=SHOP)
        await found.advance(60)
        assert found.rows("web") == before
        assert hosts(found) == hosts(found, "etcd") == ["w1", "w2", "w3"]
