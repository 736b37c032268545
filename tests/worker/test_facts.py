"""What ``docker info`` says of this machine's engine."""

from pathlib import Path

import pytest

from worker.facts import describe, machine_facts, shared_memory_limit
from worker.runtime.oci_runtimes import Runtimes


def test_each_driver_of_networks_is_told_of() -> None:
    facts = machine_facts(
        describe("1", {}), engine_id="", data_root=Path("/"), runtimes=Runtimes("")
    )
    assert facts.network_plugins == ("bridge", "host", "macvlan", "null", "overlay")


LIMITS = {
    "v2": ("0::/node/daemon", "node/memory.max", "1024", 1024),
    "v1": ("4:memory:/node/daemon", "memory/node/memory.limit_in_bytes", "1024", 1024),
    "unlimited": ("0::/node/daemon", "node/memory.max", "max", None),
    "no memory controller": ("0::/node/daemon", "node/pids.max", "1024", None),
    "swarmd is a service": ("0::/system.slice/swarmd.service", "node/memory.max", "1024", None),
    "a similar name": ("0::/node2/daemon", "node/memory.max", "1024", None),
}


@pytest.mark.parametrize(("own", "file", "text", "expected"), LIMITS.values(), ids=LIMITS)
def test_a_cgroup_around_swarmd_and_its_containers_limits_the_node(
    tmp_path: Path, own: str, file: str, text: str, expected: int | None
) -> None:
    (tmp_path / file).parent.mkdir(parents=True)
    (tmp_path / file).write_text(f"{text}\n")
    assert shared_memory_limit("/node", f"{own}\n", tmp_path) == expected
