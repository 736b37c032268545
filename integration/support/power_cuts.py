"""Hosts with disks of their own, power cuts during a command, and what must be on the disks afterwards.

Every image, container and volume carries a numbered payload in ``/payload``. Content is always judged from inside a
container.
"""

import contextlib
import functools
import hashlib
import io
import json
import os
import random
import sys
import tarfile
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from dataclasses import dataclass, field
from pathlib import Path

from integration.support.cluster import Cluster, lab
from integration.support.host import Host, hello_archive, wait_for
from integration.support.image_layouts import Layout
from integration.support.links import inside
from integration.support.registries import Registry, running
from integration.support.stateful import SWARM_SPEC
from tests.support.restic_repository import create_repository

MANAGER, WORKER, JOINER = "m1", "w1", "x1"
BASE = "hello:1"
LABEL = "payload"
SLEEP = ("sleep", "1000000")
DISK_BYTES = 1024**3
FILES, FILE_BYTES_MAX, LARGE_FILE_BYTES = 80, 30_000, 2_000_000
PADDING_FILES = 1000
KEPT_MAX = 2
"""Images, containers and volumes that stay on a host, to be checked again after later cuts."""
_DIGEST = ("sh", "-c", "cd /payload && find . -type f | sort | xargs sha256sum | sha256sum")


@functools.lru_cache(maxsize=32)
def payload(number: int) -> Mapping[str, bytes]:
    rng = random.Random(number)
    sizes = [LARGE_FILE_BYTES, *(rng.randrange(1, FILE_BYTES_MAX) for _ in range(FILES))]
    return {f"d{at % 4}/f{at:03}": rng.randbytes(size) for at, size in enumerate(sizes)}


def _archive(files: Mapping[str, bytes], prefix: str = "") -> bytes:
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(prefix + name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return archive.getvalue()


def _digest(number: int) -> str:
    files = sorted(payload(number).items())
    sums = "".join(f"{hashlib.sha256(content).hexdigest()}  ./{name}\n" for name, content in files)
    return hashlib.sha256(sums.encode()).hexdigest()


def _assert_payload(host: Host, number: int, what: str, *command: str) -> None:
    found = host.ctl(*command, *_DIGEST).stdout.split()[0]
    assert found == _digest(number), f"{what} on {host.hostname} has the wrong content"


def assert_image(host: Host, image: str, number: int) -> None:
    run = ("run", "--rm", "--network", "none", "--pull", "never", "--no-healthcheck")
    _assert_payload(host, number, f"image {image}", *run, image)


def assert_volume(host: Host, volume: str, number: int) -> None:
    assert volume in listed(host, "volume"), f"volume {volume} is missing on {host.hostname}"
    run = ("run", "--rm", "--network", "none", "--no-healthcheck", "-v", f"{volume}:/payload:ro")
    _assert_payload(host, number, f"volume {volume}", *run, BASE)


def assert_container(host: Host, container: str, number: int) -> None:
    """Starts the container unless it is running."""
    if not host.engine.get(f"/containers/{container}/json")["State"]["Running"]:
        host.ctl("start", container)
    _assert_payload(host, number, f"container {container}", "exec", container)


def listed(host: Host, kind: str) -> set[str]:
    """The names of a host's objects of one kind: image, container or volume."""
    if kind == "image":
        return {tag for image in host.engine.get("/images/json") for tag in image["RepoTags"] or ()}
    if kind == "container":
        return {found["Names"][0][1:] for found in host.engine.get("/containers/json", all="1")}
    return {volume["Name"] for volume in host.engine.get("/volumes")["Volumes"] or ()}


@dataclass
class Acknowledged:
    """What a host has confirmed, by kind and name."""

    present: dict[tuple[str, str], int] = field(default_factory=dict)
    """With the number of each payload, oldest first."""
    removed: set[tuple[str, str]] = field(default_factory=set)


class Site:
    """A manager, a worker, a host that joins and leaves, and a registry."""

    def __init__(self, cluster: Cluster, registry: Registry, seed: int) -> None:
        self.cluster, self.registry = cluster, registry
        self.manager = cluster[MANAGER]
        self.rng = random.Random(seed)
        self.operation = ""
        self.outcomes: Counter[str] = Counter()
        self.cuts_after_success = False
        """Whether the next cut waits for the command to succeed, instead of taking a random moment."""
        self._acknowledged = {name: Acknowledged() for name in cluster.hosts}
        self._seconds: dict[str, float] = {}
        self._layout = Layout(cluster.directory / "layout")

    def pair(self) -> list[Host]:
        """The manager and the worker, in random order."""
        return self.rng.sample([self.manager, self.cluster[WORKER]], 2)

    def image_source(self, number: int) -> str:
        """Writes an image with a payload; returns its place in an OCI layout."""
        layers = [hello_archive(), _archive(payload(number), "payload/")]
        # A slow last layer, so that cuts find the payload unpacked and the image incomplete.
        layers.append(_archive({f"{number}-{at}": b"x" for at in range(PADDING_FILES)}, "padding/"))
        settings = {"Labels": {LABEL: str(number)}, "Cmd": SLEEP, "StopSignal": "SIGKILL"}
        image = self._layout.image(layers, config=settings, compression="")
        return self._layout.name(image, str(number))

    def image_archive(self, number: int) -> str:
        """The same as a file for ``load``, which names it app:NUMBER."""
        path = self.cluster.directory / "image.tar"
        path.unlink(missing_ok=True)
        source = self.image_source(number)
        self.registry.skopeo("copy", "-q", f"oci:{source}", f"docker-archive:{path}:app:{number}")
        return str(path)

    def volume_archive(self, number: int) -> str:
        path = self.cluster.directory / "volume.tar"
        path.write_bytes(_archive(payload(number)))
        return str(path)

    # ------------------------------------------------------------------------------------ cuts

    def cut_during(self, victim: Host, client: Host, *command: str) -> bool:
        """Runs a command, cuts a host's power at a random moment or when it exits, and boots the host.

        Returns whether the command succeeded.
        """
        key = f"{self.operation} {command[0]}"
        usual = self._seconds.get(key, 0.15)
        delay = None if self.cuts_after_success else self.rng.uniform(0.2, 1.2) * usual
        has_neighbour = self.rng.random() < 0.6
        with ThreadPoolExecutor(1) as pool:
            began = time.monotonic()
            started = pool.submit(client.ctl, *command, check=False)
            is_over = bool(wait([started], delay).done)
            self._seconds[key] = time.monotonic() - began if is_over else usual * 1.15
            victim.pause()  # fixes the moment: the steps of a cut take longer than some commands
            if has_neighbour:
                sync_a_neighbour(victim)
            victim.power_cut()
            victim.start()
            done = started.result()
        output = done.stdout + done.stderr
        assert done.returncode == 0 or not is_over, f"{command} failed before the cut:\n{output}"
        assert "Traceback" not in output, output
        moment = "after" if is_over else "during"
        self.outcomes[moment] += 1
        print(
            f"    {victim.hostname} ({victim.disk.file_system}) cut {moment} "
            f"{' '.join(command[:2])}: exit code {done.returncode}",
            flush=True,
        )
        self._check(victim)
        return done.returncode == 0

    def _check(self, host: Host) -> None:
        """Everything acknowledged is there, and every image that is listed has the right content."""
        acknowledged = self._acknowledged[host.hostname]
        names = {kind: listed(host, kind) for kind in ("image", "container", "volume")}
        for kind, name in acknowledged.removed:
            assert name not in names[kind], f"{kind} {name} is back on {host.hostname}"
        for (kind, name), number in acknowledged.present.items():
            assert name in names[kind], f"{kind} {name} is gone from {host.hostname}"
            if kind == "container":
                assert_container(host, name, number)
            elif kind == "volume":
                assert_volume(host, name, number)
        for image in host.engine.get("/images/json", filters=json.dumps({"label": [LABEL]})):
            assert_image(host, image["Id"], int(image["Labels"][LABEL]))

    def wait_until_ready(self, *names: str) -> None:
        wanted = set(names or (MANAGER, WORKER))
        wait_for(f"{wanted} to be Ready", lambda: self.cluster.ready(self.manager) >= wanted)

    # ------------------------------------------------------------------------------ the model

    def expect(self, host: Host, kind: str, name: str, number: int) -> None:
        """Records an acknowledged object, which every later cut of its host must leave intact."""
        self._acknowledged[host.hostname].present[kind, name] = number

    def expect_removed(self, host: Host, kind: str, name: str) -> None:
        self._acknowledged[host.hostname].removed.add((kind, name))

    def remove_oldest(self) -> None:
        """Bounds the cost of the checks; the next cut shows whether these removals last."""
        for name, acknowledged in self._acknowledged.items():
            host = self.cluster[name]
            for kind in ("container", "volume", "image"):
                names = [found for each, found in acknowledged.present if each == kind]
                for oldest in names[:-KEPT_MAX]:
                    host.ctl(*removal(kind, oldest))
                    del acknowledged.present[kind, oldest]
                    self.expect_removed(host, kind, oldest)
            host.ctl("image", "prune", "--force", "--filter", f"label={LABEL}")


def removal(kind: str, name: str) -> Sequence[str]:
    """The command that removes an object."""
    return (kind, "rm", "--force", *(["--volumes"] if kind == "container" else []), name)


def sync_a_neighbour(host: Host) -> None:
    """As any database does. That commits the names and sizes of other files, but not their data."""
    with (host.data_root / "neighbour").open("ab", buffering=0) as file:
        file.write(b"row\n")
        os.fsync(file.fileno())


@contextlib.contextmanager
def site(seed: int, file_systems: Sequence[str]) -> Iterator[Site]:
    """A swarm with backups configured; its hosts take their file systems from the list in turn."""
    hosts = (MANAGER, WORKER, JOINER)
    name = f"swarmd-e{os.getpid()}"
    with lab(name, hosts, disk_bytes=DISK_BYTES, file_systems=file_systems) as cluster:
        switch, manager = cluster.switch, cluster[MANAGER]
        registry = Registry(
            cluster.directory / "registry", switch.address, enter=inside(switch.namespace)
        )
        with running(registry):
            for host in cluster.hosts.values():
                host.is_forked = True  # or most cuts would come while swarmctl is still loading
                host.options += ["--insecure-registry", registry.host]
            cluster.start()
            cluster.form([MANAGER], [WORKER], SWARM_SPEC)
            for each in (MANAGER, WORKER):
                cluster[each].import_hello("1")
            _configure_backups(manager, cluster.directory / "repository")
            try:
                yield Site(cluster, registry, seed)
            except Exception:
                print(manager.ctl("status", check=False).stdout, file=sys.stderr)
                raise


def _configure_backups(manager: Host, repository: Path) -> None:
    create_repository(repository / "state", "a password")
    manager.ctl("secret", "create", "backup-key", "-", text="a password\n")
    manager.ctl(
        "backup", "configure", "--repository", str(repository), "--password-secret", "backup-key"
    )
