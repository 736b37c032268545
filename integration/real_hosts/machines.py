"""The machines of one run: a fresh one, one with swarmd on it, and another host beside them.

Booting takes minutes where the processor is emulated: a machine boots once and is saved; cases go on from there.
"""

import fcntl
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import TracebackType
from typing import Self

from integration.real_hosts import carried
from integration.real_hosts.image import DEBIAN_12, Image, Release
from integration.real_hosts.machine import NUMBERS, Machine, Saved, has_kvm
from integration.support.host import REPOSITORY

PLACE = REPOSITORY / ".venv/real-hosts"
OUTSIDE_PORT = 8000
PAGE = f"""[Service]
ExecStart=/usr/bin/python3 -m http.server --directory /srv {OUTSIDE_PORT}
[Install]
WantedBy=multi-user.target
"""
INSTALL_SECONDS_MAX = 3600.0
"""By pip, with an emulated processor, while this host is busy."""
START_SECONDS_MAX = 900.0
UNIT = "/etc/systemd/system/swarmd.service"
TRACES = Path(__file__).with_name("traces.sh").read_text()


def allow_slow_start(machine: Machine) -> None:
    """With an emulated CPU on a busy host, swarmd takes longer to start than its unit allows."""
    machine.run(f"mkdir {UNIT}.d")
    machine.write(f"{UNIT}.d/slow.conf", f"[Service]\nTimeoutStartSec={START_SECONDS_MAX:.0f}\n")


class Machines:
    """Each case has the first machine to itself; the host without swarmd stays for all of them."""

    def __init__(self, place: Path = PLACE) -> None:
        self._place = place
        self._sockets = tempfile.TemporaryDirectory(prefix="real-hosts-")
        self._files, self._release = Path(), ""
        self._first: Machine | None = None
        self._outside: Machine | None = None
        self._others: list[Machine] = []

    def __enter__(self) -> Self:
        self._place.mkdir(parents=True, exist_ok=True)
        self._lock = (self._place / "lock").open("w")
        fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        self._release = carried.digest()[:12]  # files may be edited while machines run
        self._files = carried.pack(self._place)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.end_case()
        self._remove_outside()
        self._sockets.cleanup()
        self._lock.close()

    def fresh(self, debian: Release = DEBIAN_12) -> Machine:
        """Debian without swarmd; its source is in /root/swarmd."""
        return self._with_source(self._resumed(1, self._booted(debian), debian))

    def with_hardware(self, *options: str) -> Machine:
        """Like ``fresh``, with more options for qemu. It boots, since a saved machine's devices are fixed."""
        Image(self._place, DEBIAN_12).need()
        machine = self._made(1)
        machine.boot(self._files, *options)
        return self._with_source(machine)

    def _with_source(self, machine: Machine) -> Machine:
        machine.run(f"date -s @{time.time():.0f}")
        self.mount_carried(machine)
        machine.run(
            "mkdir /root/swarmd && tar -xf /mnt/source.tar -C /root/swarmd && ln -s /mnt/wheels /srv/wheels"
        )
        return machine

    def installed(self) -> Machine:
        """A host with swarmd as ``install.sh --root`` puts it there, in a swarm of its own."""
        saved = self._saved(f"installed-{self._release}")
        if not saved.disk.exists():
            machine = self.fresh()
            machine.run("tar -xf /mnt/installed.tar -C /")
            # install.sh takes the release that is there, and sets up the units as after building one.
            machine.run("mv -T /opt/swarmd/current /opt/swarmd/previous")
            allow_slow_start(machine)
            machine.run("/root/swarmd/install.sh rollback", check=False)
            machine.run_until("swarmctl version", seconds=START_SECONDS_MAX)
            self.make_swarm(machine)
            machine.run("umount /mnt")
            machine.save(saved)
        return self._resumed(1, saved)

    def second(self) -> Machine:
        """A host with swarmd, in no swarm and without images, in place of the one without swarmd."""
        self._remove_outside()
        host = self._resumed(2, self._saved(f"installed-{self._release}"))
        self._others.append(host)
        # It is a copy: with the first one's data it would have its keys, too.
        host.run("swarmctl swarm leave --force && systemctl stop swarmd && rm -r /var/lib/swarmd")
        host.run("systemctl start swarmd && swarmctl version", seconds=START_SECONDS_MAX)
        return host

    def three_bare(self) -> list[Machine]:
        """Three hosts as Debian has installed them; pip finds swarmd's libraries there."""
        return self._three(self._booted(), "true")

    def three_previous(self) -> list[Machine]:
        """Three hosts that run the previous release, in no swarm."""
        saved = self._saved(f"debian/{carried.V0_1_0[:7]}")
        if not saved.disk.exists():
            machine = self.fresh()
            machine.run("apt-get update -qq && apt-get install -qq -y python3-venv >/dev/null")
            machine.run("tar -xf /mnt/previous.tar -C / && umount /mnt")
            allow_slow_start(machine)
            machine.run("systemctl daemon-reload")
            machine.save(saved)
        start = "systemctl enable --now --no-block --quiet swarmd.socket swarmd.service"
        return self._three(saved, f"{start} && until swarmctl version; do sleep 1; done")

    def _three(self, saved: Saved, script: str) -> list[Machine]:
        self._remove_outside()
        hosts = [self._made(number) for number in NUMBERS]
        self._others += hosts[1:]

        def start(host: Machine) -> None:
            host.resume(saved, self._files)
            self.mount_carried(host)
            host.run("ln -sfn /mnt/wheels /srv/wheels")
            if not has_kvm():  # pip would spend minutes on modules that are never imported
                host.run("echo 'compile = false' >>/etc/pip.conf")
            host.run(script, seconds=START_SECONDS_MAX)
            host.run(f"date -s @{time.time():.1f}")

        with ThreadPoolExecutor() as pool:
            list(pool.map(start, hosts))
        return hosts

    @property
    def key(self) -> Path:
        """The ssh key of root on all machines."""
        return Image(self._place, DEBIAN_12).key

    def mount_carried(self, machine: Machine) -> None:
        """Has a machine see what this host has prepared, in /mnt."""
        machine.run("mount -r /dev/vdb /mnt")

    def make_swarm(self, machine: Machine) -> None:
        """A swarm of this node, and images to run."""
        machine.run(f"swarmctl swarm init --advertise-addr {machine.address}")
        machine.run(
            """swarmctl image import --change 'CMD ["/serve"]' --change 'EXPOSE 80' /mnt/hello.tar hello:1 && """
            "swarmctl image import /mnt/redis.tar redis:1"
        )

    def outside(self) -> Machine:
        """Another host of the network, without swarmd, with a page on ``OUTSIDE_PORT``."""
        if not self._outside:
            self._outside = self._resumed(2, self._booted())
            self._outside.write("/etc/systemd/system/page.service", PAGE)
            self._outside.run(
                "echo 'the outside answers' >/srv/index.html && systemctl enable --now --quiet page"
            )
        return self._outside

    def end_case(self) -> None:
        """Ends the machines that a case had to itself."""
        self._remove_first()
        while self._others:
            self._others.pop().remove()

    def _remove_first(self) -> None:
        if self._first:
            self._first.remove()
            self._first = None

    def _remove_outside(self) -> None:
        if self._outside:
            self._outside.remove()
            self._outside = None

    def _booted(self, debian: Release = DEBIAN_12) -> Saved:
        """Debian as it is after booting, ready to go on."""
        saved = self._saved(f"{debian.name}/booted", debian)
        if not saved.disk.exists():
            print("==> booting Debian", flush=True)
            machine = self._made(1, debian)
            machine.boot(self._files)
            machine.write("/root/traces.sh", TRACES)
            machine.run("sh /root/traces.sh >/root/traces.before")
            machine.save(saved)
        return saved

    def _saved(self, name: str, debian: Release = DEBIAN_12) -> Saved:
        Image(self._place, debian).need()  # a new image discards the machines in its directory
        return Saved(self._place / f"{name}.qcow2", self._place / f"{name}.memory")

    def _resumed(self, number: int, saved: Saved, debian: Release = DEBIAN_12) -> Machine:
        machine = self._made(number, debian)
        machine.resume(saved, self._files)
        return machine

    def _made(self, number: int, debian: Release = DEBIAN_12) -> Machine:
        machine = Machine(number, Image(self._place, debian), Path(self._sockets.name))
        if number == 1:
            self._remove_first()
            self._first = machine
        return machine
