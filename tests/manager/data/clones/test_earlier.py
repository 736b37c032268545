"""A clone from a backup or a restore point gets the release of its data."""

from dataclasses import replace

import pytest

from common.features import REWINDS
from common.model.backup import CONFIG_ID, BackupConfig
from common.model.clone import Clone
from common.model.rewind import RestorePoint
from common.model.secret import Secret, SecretSpec
from common.model.stack import STACK_LABEL, StackPeriod
from common.model.task import NetworkAttachmentConfig
from common.services.jobs import last_run
from manager.data.backups.sources import LeaderSources
from manager.data.clones import objects
from manager.data.clones.earlier import of_period
from manager.data.clones.sources import FromPoint, plan
from manager.orchestrator.spec_changes import image_of
from manager.store.changes import Create
from tests.manager.data.clones import test_volumes
from tests.manager.data.clones.test_lifecycle import (
    DIGESTS,
    cloned,
    migrate,
    new_shop,
    production,
    remove_services,
    running,
    web,
)
from tests.support.cloning import RefusedError
from tests.support.fake_backups import SPEC


async def save(store, clock, storage, record):
    """Makes the record a backup of the present state."""
    pieces = LeaderSources(store, None, None, clock).state_file()
    key = storage.repository().add("state", b"".join([piece async for piece in pieces]), ())
    stored = (
        Secret(id="key", spec=SecretSpec(name="key", data=b"key")),
        BackupConfig(id=CONFIG_ID, spec=SPEC),
        replace(record, state_snapshot_id=key),
    )
    await store.propose([Create(object=item) for item in stored])


@pytest.fixture
async def shop():
    """After its backup it has had another migration, and has lost its config."""
    async with new_shop() as site:
        await save(
            site.world.store, site.clock, site.api.node.manager.storage, site.back_up().record
        )
        await site.wait(1)
        await site.deploy("shop", migrate("shop", "exit:4"), web("shop", "v2"))
        await site.wait(40)
        await site.call("DELETE", "/configs/shop_conf")
        await site.write("second")
        yield site


def assert_has_the_first_release(shop):
    assert (shop.rows("staging_data"), running(shop, "staging")) == (
        ["first shop_data 1"],
        {"db", "web"},
    )
    assert last_run(shop.state.service_named("staging_migrate")) is None
    assert image_of(shop.state.service_named("staging_web").spec).endswith(DIGESTS["v1"])
    assert shop.state.find_config("staging_conf").spec.data == b"x"


async def test_a_later_migration_does_not_run_also_when_a_clone_is_replaced(shop):
    before = production(shop)
    for replaces in (False, True):
        clone = await cloned(shop, Backup="latest", Replace=replaces)
        assert (clone["SourceRelease"], shop.state.clones[clone["ID"]].warnings) == (1, ())
        assert_has_the_first_release(shop)
    assert production(shop) == before


async def test_the_source_may_be_deployed_meanwhile(shop):
    await shop.deploy("shop", web("shop", "v3"))
    await shop.clone(Name="staging", Backup="latest")
    await shop.deploy("shop", web("shop", "v2"))
    await shop.wait(60)
    assert_has_the_first_release(shop)


async def test_a_removed_stack_is_cloned_with_its_password(shop):
    password = shop.state.find_secret("shop_password").spec.data
    await remove_services(shop, "shop")
    await shop.wait(20)
    for path in ("/secrets/shop_password", "/networks/shop_default", "/swarmd/stacks/shop"):
        await shop.call("DELETE", path)
    await cloned(shop, Backup="latest")
    assert_has_the_first_release(shop)
    assert shop.state.find_secret("staging_password").spec.data == password
    assert shop.state.find_network("staging_default").spec.internal
    with pytest.raises(RefusedError, match="has no services of stack blog"):
        await shop.clone("blog", Name="other", Backup="latest")


@pytest.mark.parametrize("reason", ["cannot read the state", "have been removed", "are upgraded"])
async def test_the_present_release_is_the_fallback(shop, monkeypatch, reason):
    if reason == "cannot read the state":
        shop.api.node.manager.storage.repository().is_damaged = True
    elif reason == "have been removed":
        monkeypatch.setattr(objects, "REMOVED_BYTES_MAX", 0)
    else:
        monkeypatch.setattr("manager.api.clones.is_enabled", lambda _, name: name != REWINDS)
    clone = await cloned(shop, Backup="latest")
    assert reason in shop.state.clones[clone["ID"]].warnings[0]
    assert (clone["SourceRelease"], running(shop, "staging")) == (2, {"db", "web"})


async def test_files_that_were_deployed_again_do_not_count_as_removed(shop, monkeypatch):
    monkeypatch.setattr(objects, "REMOVED_BYTES_MAX", 0)
    config = {"Name": "shop_conf", "Data": "eA==", "Labels": {STACK_LABEL: "shop"}}
    await shop.call("POST", "/configs/create", config)
    await cloned(shop, Backup="latest")
    assert_has_the_first_release(shop)


@pytest.mark.parametrize("service", ["db", "renamed"])
async def test_a_restore_point_is_copied_on_the_node_of_its_standby(service):
    async with test_volumes.shop(test_volumes.STANDBY) as site:
        state, [standby] = site.state, site.state.standbys.values()
        [member], name = objects.release_of(state, "shop").members, f"shop_{service}"
        member = replace(member, name=name, spec=replace(member.spec, name=name))
        period = StackPeriod(id="p", stack="shop", began_at=1, digest="", members=(member,))
        point = RestorePoint(id="sync", began_at=2, read_at=3, lacks=("shop_wal",))
        origin = FromPoint(
            points={standby.id: point}, period=period, release=of_period(state, period)
        )
        draft = Clone(id="c", name="old", source="shop")

        [volume], [warning] = plan(state, draft, origin, site.made.clock.now())

        assert (volume.name, volume.node_id) == ("old_data", standby.target_id)
        assert (volume.source.local.point_id, volume.source.data_at) == ("sync", 2)
        assert [(user.service, user.slot) for user in volume.users] == [(f"old_{service}", 1)]
        assert "shop_wal is not copied, since the restore point does not have it" in warning


@pytest.mark.parametrize(("name", "copied"), [("shop_back", ["shop_back"]), ("proxy", [])])
async def test_a_removed_network_is_external_only_if_it_was_not_the_stacks(shop, name, copied):
    member = objects.release_of(shop.state, "shop").members[0]
    template = replace(
        member.spec.task_template, networks=(NetworkAttachmentConfig(target="gone"),)
    )
    member = replace(member, spec=replace(member.spec, task_template=template))
    period = StackPeriod(
        id="p", stack="shop", began_at=1, digest="", members=(member,), networks={"gone": name}
    )
    draft, release = Clone(id="c", name="old", source="shop"), of_period(shop.state, period)

    capture, warnings = objects.captured(shop.state, draft, release, iter("abcdef").__next__)

    assert [network.spec.name for network in capture.networks] == copied
    assert any("external network" in warning for warning in warnings) == (not copied)


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ({"At": "10s"}, "keeps no restore points"),
        ({"At": "10s", "Backup": "latest"}, "At excludes"),
    ],
)
async def test_a_time_never_gets_other_data(shop, body, message):
    with pytest.raises(RefusedError, match=message):
        await shop.clone(Name="old", **body)
