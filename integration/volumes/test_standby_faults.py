"""The short form of ``./test.sh chaos --only standby``, and the webhook's report of its failover."""

import random
from pathlib import Path

from integration.chaos.standby import Injector
from integration.support.checked_databases import POSTGRES, SQLITE
from integration.support.encrypted_hosts import in_namespace
from integration.support.standby_swarm import LOSS_REPORT, standby_swarm
from tests.support.webhook_receiver import webhook_receiver


def test_a_failover_after_an_interrupted_pass_loses_only_what_it_reports() -> None:
    with standby_swarm("y", managers=("m1",), holders=("w1", "w2")) as swarm:
        switch, injector = swarm.cluster.switch, Injector(swarm, random.Random(1))
        listener = in_namespace(Path("/run/netns", switch.namespace))
        with webhook_receiver(listener, switch.address) as receiver:
            swarm.manager.ctl("webhook", "set", "--delay", "1s", receiver.url)

            print(injector.inject(POSTGRES, "target loses power", loss="network"))
            swarm.wait_for(
                "the webhook", lambda: "pgdata volume-failover" in receiver.changes("appeared")
            )
            print(injector.inject(SQLITE, "both lose power", loss="power"))

        assert any(LOSS_REPORT.search(call["text"]) for call in receiver.calls)
        assert all(swarm.losses.values())
