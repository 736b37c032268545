"""Case: the write barriers and the change tracking of volumes on Debian's kernel."""

import os
import re
import shlex
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from integration.real_hosts.machine import Machine, has_kvm
from integration.real_hosts.machines import Machines
from integration.support.host import REPOSITORY

SETUP = (
    "tar -xf /mnt/test-tools.tar -C / --skip-old-files && modprobe -a loop xfs btrfs && "
    # systemd disables the io controller if no unit uses it.
    "systemd-run --quiet --unit keep-io --property IOAccounting=yes sleep infinity"
)
KEEP_TRACEPOINTS = (
    "set -e; cd /sys/kernel/tracing/instances; mkdir keep{1,2}; "
    "for event in keep{1,2}/events/block/block_{rq_complete,bio_complete,bio_queue}; do "
    "echo 'dev == 0' >$event/filter; echo 1 >$event/enable; done"
)
"""The kernel patches its code for the first two users of a tracepoint. With several emulated CPUs, qemu 7.2 may keep
the temporary breakpoint of such a patch in its translated code, and the machine hangs."""
HAS_IO_CONTROLLER = "grep -w io /sys/fs/cgroup/cgroup.subtree_control"
PYTHON = "env -C /root/swarmd PYTHONPATH=/root/swarmd:/root/test-tools BLOCKED_SECONDS=2 HAS_TRACED_DISKS=1 python3"
PYTEST = (
    "pytest -q -rs --tb=short --noconftest -c /dev/null --rootdir . -o markers=exhaustive -p no:cacheprovider "
    "integration/volumes/test_observing.py integration/volumes/test_disk_trace.py "
    "integration/volumes/test_holes.py integration/real_hosts/traced_disks.py"
)
PYTEST_SECONDS_MAX = 3600.0
SYNC_SECONDS_MAX = 60.0
LIFECYCLE = re.compile(r"Type|Exec|Sockets|Restart|Timeout|KillMode|\w+Directory")
"""The settings of swarmd's unit that restrict nothing."""
PROCESSORS = 2
"""Each has a trace buffer of its own."""
DISK_BYTES = 16 * 1024**3
CONTROLLERS = (
    "virtio-scsi-pci",
    "nvme-subsys,id=subsystem",
    "nvme,subsys=subsystem,id=path,serial=multipath",
)
DISKS = {
    "virtio": "virtio-blk-pci,addr=0x10",  # after the two that every machine has
    "scsi": "scsi-hd",
    "nvme": "nvme,serial=nvme,logical_block_size=4096,physical_block_size=4096",
    "multipath": "nvme-ns,bus=path",
}


def hardware(directory: Path) -> list[str]:
    """Creates empty disks, and returns qemu's options."""
    options = [
        "-smp",
        str(PROCESSORS),
        *(word for name in CONTROLLERS for word in ("-device", name)),
    ]
    if (
        not has_kvm()
    ):  # with a later model the kernel copies with `rep movsb`, which is emulated byte by byte
        options += ["-cpu", "Nehalem"]
    for name, device in DISKS.items():
        with (directory / name).open("wb") as image:
            image.truncate(DISK_BYTES)
        drive = f"file={image.name},id={name},if=none,format=raw,cache=unsafe,discard=unmap"
        options += ["-drive", drive, "-device", f"{device},drive={name}"]
    return options


def restricted(module: str) -> str:
    """The command that runs a Python module with the restrictions of swarmd's unit."""
    service = (REPOSITORY / "examples/host/swarmd.service").read_text().split("[Service]")[1]
    settings = re.findall(r"(?m)^\w+=.*", service.split("[Install]")[0])
    options = shlex.join(f"--property={line}" for line in settings if not LIFECYCLE.match(line))
    return f"systemd-run --quiet --wait --pipe --collect {options} {PYTHON} -m {module}"


def _output(host: Machine, module: str, seconds: float) -> list[str]:
    output = host.run(f'{restricted(module)} 2>&1; echo "exit code $?"', seconds=seconds)
    *lines, result = output.splitlines()
    assert result == "exit code 0", f"{lines[-1:]}\n{output}"
    return lines


def race(host: Machine, syncs: int, seed: int) -> int:
    """Divides the syncs among the devices, and returns how many have run. Only loop disks are filled and cut."""
    places = ["", "", *(f"--directory {path}" for path in host.run("ls -d /srv/traced/*").split())]
    share = -(-syncs // len(places))

    def race_at(number: int, place: str) -> None:
        first = seed + number * (share | 1)  # its parity selects the file system of a loop disk
        module = f"integration.chaos.tracked_syncs --syncs {share} --seed {first} {place}"
        _output(host, module, share * SYNC_SECONDS_MAX)

    with ThreadPoolExecutor(PROCESSORS) as pool:
        list(pool.map(race_at, range(len(places)), places))
    return share * len(places)


def observing(machines: Machines) -> str:
    """On each file system and kind of disk, a copy of a volume hides no write error and misses no write."""
    syncs, seed = int(os.environ.get("SYNCS", "5000")), int(os.environ.get("SEED", "0"))
    with tempfile.TemporaryDirectory(prefix="disks-") as directory:
        host = machines.with_hardware(*hardware(Path(directory)))
    if not has_kvm():
        host.run(KEEP_TRACEPOINTS)
    host.run(SETUP)
    host.run("sh /root/swarmd/integration/real_hosts/disks.sh")
    host.run("echo integrity >/sys/kernel/security/lockdown")  # as with Secure Boot
    host.run_until(HAS_IO_CONTROLLER)
    lines = _output(host, PYTEST, PYTEST_SECONDS_MAX)
    assert not any("is not enabled" in line for line in lines), f"no write was held up\n{lines}"
    return f"Linux {host.ask('uname -r')}: {lines[-1]}; {race(host, syncs, seed)} syncs"
