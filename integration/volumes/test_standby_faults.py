"""The short form of ``./test.sh chaos --only standby``, and the webhook's report of its failover."""

import random
from functools import partial
from pathlib import Path

from integration.chaos.standby import inject
from integration.chaos.standby_faults import Scene
from integration.chaos.standby_moments import REPLAY, Moments
from integration.support.checked_databases import POSTGRES, SQLITE
from integration.support.encrypted_hosts import in_namespace
from integration.support.standby_swarm import LOSS_REPORT, standby_swarm
from tests.support.webhook_receiver import webhook_receiver

FAULTS = ((POSTGRES, "target loses power", "network"), (SQLITE, "both lose power", "power"))


def with_standby(moments, database):
    """A starved machine may just have caused a failover of its own."""
    moment = moments.wait(database, REPLAY)
    return moment if moment.has_standby else None


def test_a_failover_after_an_interrupted_sync_loses_only_what_it_reports() -> None:
    with standby_swarm("y", managers=("m1",), holders=("w1", "w2")) as swarm:
        switch, rng = swarm.cluster.switch, random.Random(1)
        moments = Moments(swarm, rng)
        listener = in_namespace(Path("/run/netns", switch.namespace))
        with webhook_receiver(listener, switch.address) as receiver:
            swarm.manager.ctl("webhook", "set", "--delay", "1s", receiver.url)

            for database, title, loss in FAULTS:
                moment = swarm.wait_for("a standby", partial(with_standby, moments, database))
                print(moment, inject(Scene.at(moment, swarm, rng), database, title, loss))
            swarm.wait_for(
                "the webhook", lambda: "pgdata volume-failover" in receiver.changes("appeared")
            )
            swarm.wait_for(
                "the incident",
                lambda: any(
                    one["type"] == "incident" and "failed over" in one["state"]
                    for call in receiver.calls
                    for one in call["appeared"]
                ),
            )

        assert any(LOSS_REPORT.search(call["text"]) for call in receiver.calls)
        assert all(swarm.losses.values())
