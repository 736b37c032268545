"""How long a dead host stays in DNS.

Three managers and a worker with the default heartbeat write to Knot by RFC 2136. A sample lasts from the start of a
power cut until the primary answers without the host's address. Resolvers may keep it for the record's TTL after that.
"""

import os
import time
from collections.abc import Iterator

from integration.bench.rows import QUICK_VARIABLE, Row, row
from integration.support.routes.dns_swarm import dns_swarm

MANAGERS, WORKER = ("m1", "m2", "m3"), "w1"
NODES = {*MANAGERS, WORKER}
NAME = "www.example.com"
SAMPLES = 5
HEARTBEAT_SECONDS = 5.0
"""The samples are spread over one period."""
SAMPLE_SECONDS_MAX = 300.0


def measure() -> Iterator[Row]:
    """Every row of the benchmark."""
    count = 1 if os.environ.get(QUICK_VARIABLE) else SAMPLES
    delays = [HEARTBEAT_SECONDS * number / count for number in range(count)]
    for role in ("worker", "leader"):
        yield row("dns", f"dead {role} to removal", "s", [_sample(role, one) for one in delays])


def _sample(role: str, delay_seconds: float) -> float:
    """In a new swarm, because a host that has failed before returns to DNS later each time."""
    with dns_swarm(MANAGERS, (WORKER,)) as swarm:
        swarm.use_provider("ddns")
        swarm.create("site", NAME)
        swarm.use_records()
        swarm.wait_for_addresses(NAME, NODES)
        victim = WORKER if role == "worker" else swarm.cluster.leader()
        time.sleep(delay_seconds)
        started = time.perf_counter()
        swarm.cluster.power_cut(victim)
        swarm.wait_for_addresses(NAME, NODES - {victim}, SAMPLE_SECONDS_MAX)
        return time.perf_counter() - started
