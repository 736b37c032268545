import pytest

from common.errors import InvalidInputError
from common.services.run_options import Device, RunOptions, run_options

READ = {
    "no labels of ours": ({"a": "b"}, RunOptions()),
    "words": (
        {"swarmd.run.privileged": "true", "swarmd.run.pid": "host", "swarmd.run.ipc": "none"},
        RunOptions(privileged=True, pid="host", ipc="none"),
    ),
    "devices": (
        {"swarmd.run.device": "/dev/a:/dev/b:r, /dev/c,/dev/d:rw"},
        RunOptions(
            device=(
                Device(source="/dev/a", target="/dev/b", permissions="r"),
                Device(source="/dev/c", target="/dev/c"),
                Device(source="/dev/d", target="/dev/d", permissions="rw"),
            )
        ),
    ),
    "a device of CDI": (
        {"swarmd.run.device": "nvidia.com/gpu=0"},
        RunOptions(device=(Device(source="nvidia.com/gpu=0", target="nvidia.com/gpu=0"),)),
    ),
    "numbers and lists": (
        {"swarmd.run.cpu-shares": "512", "swarmd.run.device-cgroup-rule": "c 1:3 mr,c 7:* rmw"},
        RunOptions(cpu_shares=512, device_cgroup_rule=("c 1:3 mr", "c 7:* rmw")),
    ),
}
REFUSED = {
    "a typo": ({"swarmd.run.privilegd": "true"}, "did you mean swarmd.run.privileged?"),
    "another word": ({"swarmd.run.pid": "container:x"}, 'invalid value "container:x": use host'),
    "no device": ({"swarmd.run.device": "sda"}, "invalid device 'sda'"),
    "no number": ({"swarmd.run.cpu-shares": "many"}, 'invalid value "many": use a number'),
    "no set": ({"swarmd.run.cpuset-cpus": "a"}, 'invalid CPU set "a"'),
}


@pytest.mark.parametrize(("labels", "expected"), READ.values(), ids=READ)
def test_labels_are_read(labels: dict[str, str], expected: RunOptions) -> None:
    assert run_options(labels) == expected


@pytest.mark.parametrize(("labels", "message"), REFUSED.values(), ids=REFUSED)
def test_malformed_labels_are_refused(labels: dict[str, str], message: str) -> None:
    with pytest.raises(InvalidInputError) as caught:
        run_options(labels)
    assert message in str(caught.value)
