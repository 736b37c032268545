"""What a service that depends on a migration waits for."""

from common.model.stack import STACK_LABEL
from manager.orchestrator.deploys import gate_of
from tests.support.cloning import service, site
from tests.support.protected import protect


async def test_a_protected_stack_without_releases_starts_its_services():
    async with site() as made:
        network = {"Name": "shop_default", "Driver": "overlay", "Labels": {STACK_LABEL: "shop"}}
        await made.call("POST", "/networks/create", network)
        migrate = service("shop", "migrate", "exit:1", labels={"swarmd.migration": "true"})
        migrate["TaskTemplate"]["RestartPolicy"] = {"Condition": "none"}
        await made.write_service("shop", migrate)
        await protect(made.world)
        labels = {"swarmd.depends-on": "shop_migrate:completed"}
        await made.write_service("shop", service("shop", "web", "web:1", labels=labels))
        web = made.state.service_named("shop_web")
        assert (made.state.stacks["shop"].release_ids, gate_of(web, made.state, None)) == ((), None)
        await made.wait(40)
        assert len(made.running(web.id)) == 1
