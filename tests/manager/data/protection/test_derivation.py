"""Which services the protection of a stack covers, with all control loops in virtual time."""

from common.model.protection import Protection
from common.model.service import Global
from common.services.standby_labels import accepted_loss_of, interval_of, lease_of
from tests.support.protected import SHOP, protect
from tests.support.restoring import restored
from tests.support.standby_site import site

WRITER, READER, NONE = (10, 300, 20), (10, 300, None), (None, None, None)
UNPINNED = {"swarmd.volume.pin": "false"}


def settings(found):
    return {
        one.spec.name: (interval_of(one), accepted_loss_of(one), lease_of(one))
        for one in found.state.services.values()
    }


async def test_it_covers_whoever_uses_the_volumes_of_the_stack():
    async with site(SHOP) as found:
        create = found.made.create
        await create("web", labels=SHOP)
        await create("agent", "spool", mode=Global(), labels=SHOP)
        await create("cache", "tmp", labels=SHOP | UNPINNED)
        await create("other", "unrelated")
        await protect(found.world)
        await create("reader", "data:ro")
        await create("export", "data:ro", "reports")
        await create("mailer", "reports")
        await create("cleaner", "wal", labels=UNPINNED)

        assert settings(found) == dict.fromkeys(("web", "agent", "cache", "other"), NONE) | {
            "reader": READER,
            **dict.fromkeys(("db", "export", "mailer", "cleaner"), WRITER),
        }
        await protect(found.world, protection=None)
        assert set(settings(found).values()) == {NONE}


async def test_the_interval_grows_with_the_loss():
    async with site(SHOP) as found:
        for loss, interval in ((120, 10), (3600, 120)):
            await protect(found.world, protection=Protection(max_loss_seconds=loss))
            assert settings(found) == {"db": (interval, loss, 20)}


async def test_a_restored_swarm_is_protected():
    async with site(SHOP) as found:
        await protect(found.world)
        saved = found.made.back_up()
    async with restored(saved) as new:
        await new.clock.advance(5)
        assert settings(new) == {"db": WRITER}
