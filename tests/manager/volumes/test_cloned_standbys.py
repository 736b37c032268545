"""The standbys of a protected clone: those of data that a refresh has replaced are deleted, and no others."""

from dataclasses import replace

import pytest

from manager.data.standbys import idle
from manager.store.changes import Delete
from tests.manager.data.clones.test_volumes import shop
from tests.support.protected import SHOP, protect
from tests.support.standby_site import STANDBY

NAMES = ["staging_data", "staging_wal"]


async def protected_clone(one):
    """On w1, with its standby on w2."""
    await one.copy("staging")
    await protect(one.world, "staging")
    await one.wait(40)
    return own_standby(one)


def own_standby(one):
    [standby] = one.state.standbys_by_volume.of(NAMES[0])
    assert standby.is_complete
    return standby


async def remove_service(one):
    service = one.state.service_named("staging_db")
    await one.world.store.propose([Delete(table="service", id=service.id)])
    await one.wait(20)


def kept(one):
    return sorted(name for host in one.ids for name in one.on_disk(host) if "-standby-" in name)


@pytest.mark.parametrize("is_removed", [False, True], ids=["running", "after stack rm"])
@pytest.mark.parametrize("labels", [{}, STANDBY], ids=["in place", "on another node"])
async def test_a_refresh_deletes_the_standby_of_the_old_data(labels, is_removed):
    async with shop() as one:
        old = await protected_clone(one)
        await one.world.change_spec("shop_db", labels=SHOP | labels)
        await one.wait(30)
        if is_removed:
            await remove_service(one)
        await one.copy("staging", replaces=True)
        await one.wait(60)
        assert own_standby(one).source_id == one.ids["w2" if labels else "w1"]
        assert (old.id in one.state.standbys, kept(one)) == (False, [])


async def test_the_old_standby_stays_while_the_new_data_cannot_be_read():
    async with shop() as one:
        old = await protected_clone(one)
        install = one.world.disks.install

        def install_unreadable(node_id, name, volume, *more):
            install(node_id, name, replace(volume, is_unreadable=True), *more)

        one.world.disks.install = install_unreadable
        await one.copy("staging", replaces=True)
        await one.wait(60)
        assert list(one.state.standbys[old.id].names) == NAMES


@pytest.mark.parametrize("ends_standby", [False, True])
async def test_the_standby_of_removed_volumes_is_kept_unless_it_was_ended_first(ends_standby):
    async with shop() as one:
        await protected_clone(one)
        await remove_service(one)
        for name in NAMES if ends_standby else ():
            changes, _ = idle.end(one.state, name, one.state.find_node("w2"))
            await one.world.store.propose(changes)
        await one.advance(15)
        for name in NAMES:
            one.world.disks.remove(one.ids["w1"], name)
        await one.world.poke_disks(one.ids["w1"])
        await one.advance(60)
        assert (one.state.standbys, len(kept(one))) == ({}, 0 if ends_standby else 2)
