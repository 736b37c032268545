"""A router of 0.4.0 would pass on a client's own value of a listed identity header, so it serves no such route."""

import os

import pytest

from integration.support import former_release
from integration.support.cluster import lab
from integration.support.former_release import V0_4_0
from integration.support.host import TODAY, wait_for
from integration.support.routes.application import import_image
from integration.support.routes.swarm import CHAT, HOME, Swarm
from integration.upgrades.test_from_0_3_0 import HOSTS, SWARM_SPEC, install
from integration.upgrades.test_routers_with_0_3_0 import WORKER, create, status


@pytest.mark.exhaustive
def test_an_older_router_refuses_all_routes_until_its_upgrade() -> None:
    with lab(f"swarmd-i4{os.getpid()}", HOSTS) as cluster:
        cluster[WORKER].release = former_release.checkout(V0_4_0)
        cluster.start()
        cluster.form((HOME,), (WORKER,), SWARM_SPEC)
        import_image(cluster[HOME])
        swarm = Swarm(cluster, (HOME,))
        swarm.create("chat", CHAT, 1)

        def statuses(node: str) -> list[int]:
            return [status(swarm, node, route) for route in ("app.test", "open.test")]

        flags = ("--route=open.test:80", "--label=swarmd.route.auth.app.test=chat:80/")
        assert "let clients send some identity headers" in create(swarm, "app", *flags)
        assert statuses(WORKER) == [200, 200]
        done = swarm.ctl(
            "service", "update", "--label-add=swarmd.route.identity-headers=X-Id", "app"
        )
        assert "routers of release 0.4.0 refuse every request" in done.stderr
        assert (statuses(HOME), statuses(WORKER)) == ([200, 200], [503, 503])
        install(cluster, WORKER, TODAY)
        wait_for("the upgraded router", lambda: statuses(WORKER) == [200, 200])
