"""The pure parts of the block trace, and the devices that it is used on."""

import pytest

from worker.kernel.fs.block_trace import match_completions
from worker.volumes.tracking.setups import is_tested

COMPLETIONS = {
    "a write stays in flight": ([(8, 32)], [], [(8, 32)], []),
    "its last part completes it": ([(8, 32)], [(24, 32)], [], []),
    "an earlier part does not": ([(8, 32)], [(8, 24)], [(8, 32)], [(0, 24)]),
    "of two with one end, the longer stays": ([(8, 32), (24, 32)], [(24, 32)], [(8, 32)], []),
    "an unknown write may start anywhere": ([(8, 32)], [(8, 32), (24, 32)], [], [(0, 32)]),
}
DEVICES = [
    ("sda", {"mq": "", "queue/zoned": "none", "queue/dax": "0"}, True),
    ("sda", {"mq": "", "queue/zoned": "host-managed"}, False),
    ("nvme0n1", {"mq": ""}, True),
    ("nvme0n1", {}, False),
    ("rbd0", {"mq": ""}, False),
    ("dm-0", {"dm/uuid": "LVM-a", "slaves/dm-1/dm/uuid": "CRYPT-LUKS2-a"}, True),
    ("dm-0", {"dm/uuid": "LVM-a", "slaves/dm-1/dm/uuid": "LVM-b-tpool"}, False),
    ("dm-0", {"dm/uuid": "LVM-a", "queue/dax": "1"}, False),
    ("dm-0", {"dm/uuid": "mpath-a", "mq": ""}, False),
    ("dm-0", {"dm/uuid": "CRYPT-LUKS2-a"}, True),
    ("dm-0", {"dm/uuid": ""}, False),
    ("md0", {"md/level": "raid1"}, True),
    ("md0", {"md/level": "raid10"}, False),
]


@pytest.mark.parametrize("name", COMPLETIONS)
def test_completions_are_matched_by_their_end(name):
    queued, done, in_flight, unknown = COMPLETIONS[name]
    assert match_completions(queued, done) == (in_flight, unknown)


@pytest.mark.parametrize(("name", "files", "expected"), DEVICES)
def test_only_tested_devices_are_accepted(tmp_path, name, files, expected):
    for file, text in files.items():
        (path := tmp_path / name / file).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{text}\n")
    assert is_tested(tmp_path / name) == expected
