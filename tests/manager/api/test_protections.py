"""Who may protect a stack, and what the request refuses."""

from tests.support.two_stacks import VIEWER, deployer, spec, two_stacks, volume
from tests.support.volume_builders import new_node

SHOP, BILLING = (f"/swarmd/stacks/{name}/protect" for name in ("shop", "billing"))


async def test_a_credential_protects_and_sees_only_its_own_stack():
    async with two_stacks() as swarm:
        await swarm.root.add(new_node("w1"), new_node("w2"))
        await swarm.as_root(f"{BILLING}?deploy=1", {})
        assert (await swarm.call("POST", f"{BILLING}?max-loss=off"))[0] == 403
        assert (await swarm.call("POST", f"{SHOP}?deploy=1"))[0] == 200
        listed = await swarm.call("GET", "/swarmd/protections")
        assert listed == (
            200,
            [{"Stack": "shop", "MaxLoss": "5m", "FailoverAfter": "", "RestorePoints": "24h"}],
        )
        assert (await swarm.call("POST", f"{SHOP}?max-loss=off"))[1]["Previous"] == "5m"

        await swarm.as_root("/services/create", spec("other_spy", container=volume("shop_data")))
        for query in ("", "?deploy=1", "?dry-run=1"):
            status, message = await swarm.call("POST", SHOP + query)
            assert (status, "spy" in message) == (403, False), message
        swarm.caller = VIEWER
        assert (await swarm.call("POST", SHOP))[0] == 403


async def test_deploy_can_end_an_administrators_protection_of_its_stack_but_view_cannot():
    async with two_stacks() as swarm:
        await swarm.root.add(new_node("w1"), new_node("w2"))
        await swarm.as_root(f"{SHOP}?deploy=1", {})
        for caller, expected in ((VIEWER, (403, 1)), (deployer(), (200, 0))):
            swarm.caller = caller
            status, _ = await swarm.call("POST", f"{SHOP}?max-loss=off")
            assert (status, len(await swarm.root.get("/swarmd/protections"))) == expected


async def test_a_later_mount_does_not_extend_its_protection_to_another_stack():
    async with two_stacks() as swarm:
        await swarm.root.add(new_node("w1"), new_node("w2"))
        swarm.caller = deployer("--allow-volume billing_data")
        assert (await swarm.call("POST", f"{SHOP}?deploy=1"))[0] == 200
        reader = spec(
            container={"Mounts": [{"Source": "billing_data", "Target": "/d", "ReadOnly": True}]}
        )
        status, message = await swarm.create(reader)
        assert (status, "billing_web" in str(message)) == (403, False), message

        await swarm.as_root("/services/create", reader)
        assert (await swarm.update(reader | {"Mode": {"Replicated": {"Replicas": 2}}}))[0] == 200


async def test_invalid_requests_change_nothing(swarm):
    status, message = await swarm.call("POST", SHOP)
    assert (status, "upgrade swarmd on all managers" in message) == (409, True), message
    async with two_stacks() as upgraded:
        for value in ("0s", "13h", "5", "nan"):
            assert (await upgraded.call("POST", f"{SHOP}?max-loss={value}"))[0] == 400
        for value in ("-1s", "13h", "5", "nan", "off", "1m&max-loss=off"):
            assert (await upgraded.call("POST", f"{SHOP}?failover-after={value}"))[0] == 400
        for value in ("0s", "9m", "30d1s", "7", "d", "nan", "never", "1h&max-loss=off"):
            assert (await upgraded.call("POST", f"{SHOP}?restore-points={value}"))[0] == 400
        assert (await upgraded.root.call("POST", "/swarmd/stacks/typo/protect"))[0] == 404
        assert (await upgraded.root.call("POST", "/swarmd/stacks/gone/protect?max-loss=off"))[
            0
        ] == 200
        assert await upgraded.root.get("/swarmd/protections") == []


async def test_restore_points_keep_their_value_and_the_answer_says_when_they_are_deleted():
    async with two_stacks() as swarm:
        await swarm.root.add(new_node("w1"), new_node("w2"))
        for value, *expected in (
            ("", "24h", False),
            ("7d", "168h", False),
            ("", "168h", False),
            ("1d12h", "36h", True),
            ("off", "off", True),
            ("", "off", False),
        ):
            _, answer = await swarm.call("POST", f"{SHOP}?deploy=1&restore-points={value}")
            assert [answer["RestorePoints"], answer["DeletesRestorePoints"]] == expected
        assert (await swarm.call("POST", f"{BILLING}?restore-points=off"))[0] == 403
