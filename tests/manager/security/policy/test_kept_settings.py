"""The settings that a deploy keeps neither give a credential anything, nor stand in its way."""

import json

from tests.support.two_stacks import deployer, spec, two_stacks

ROUTE, AUTH = "swarmd.route", "swarmd.route.basic-auth"


async def test_a_credential_deploys_past_the_settings_of_an_administrator():
    async with two_stacks() as swarm:
        swarm.caller = deployer("--allow-host shop.test", "--allow-secret users")
        secret = await swarm.as_root("/secrets/create", {"Name": "users", "Data": "YTpi"})
        file = {"Name": "users", "UID": "0", "GID": "0", "Mode": 0o444}
        secrets = {"Secrets": [{"SecretID": secret, "SecretName": "users", "File": file}]}
        labels = {
            ROUTE: "shop.test:80,other.test:80",
            AUTH: "users",
            "swarmd.route.allow.other.test": "10.0.0.0/8",
        }
        await swarm.as_root("/services/create", spec(container=secrets, Labels=labels))
        body = spec(Labels={ROUTE: "shop.test:80"})
        line = f"service {json.dumps(body)}\n"
        _, plan = await swarm.call("POST", "/swarmd/stacks/shop/check?warnings=1", data=line)
        _, release = await swarm.call("POST", "/swarmd/stacks/shop/deploy")
        headers = {"X-Swarmd-Release": release["ID"]}
        status, answer = await swarm.update(body, "&redeploy=1", headers=headers)
        assert (plan["Errors"], status) == ([], 200), answer
        stored = swarm.root.service("shop_api").spec
        assert stored.labels == plan["Effects"][0]["Labels"] == body["Labels"] | {AUTH: "users"}
        assert stored.task_template.container_spec.secrets == ()
        assert any("for shop.test is refused" in one for one in plan["Effects"][0]["Warnings"])


async def test_a_plan_names_no_service_of_another_stack():
    async with two_stacks() as swarm:
        mounts = {"Mounts": [{"Source": "shop_data", "Target": "/data"}]}
        nowhere = {"Placement": {"Constraints": ["node.labels.a==b"]}}
        await swarm.as_root(
            "/services/create", spec("billing_x", container=mounts, TaskTemplate=nowhere)
        )
        line = f"service {json.dumps(spec(container=mounts))}\n"
        path = "/swarmd/stacks/shop/check?warnings=1"
        assert "billing_x" in str(await swarm.root.call("POST", path, data=line))
        assert "billing" not in str(await swarm.call("POST", path, data=line))
