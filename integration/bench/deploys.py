"""Whether disk usage and memory level off over many build-and-deploy cycles, with an age limit for images.

One manager builds an image with a new layer of random data under the same tag, and updates a service to it. Disk usage
is that of the whole data root. Memory is the anonymous memory of swarmd and its supervisor, which does not depend on
what else uses their libraries. At each checkpoint the garbage collector first has time to catch up. At the end the
service is rolled back to its oldest kept revision.
"""

import contextlib
import io
import json
import os
import subprocess
import tarfile
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from integration.bench import processes
from integration.bench.engine import Engine, EngineError, wait
from integration.bench.fresh_process import pss_bytes
from integration.bench.rows import QUICK_VARIABLE, Row, row
from integration.bench.service import MIB, WAITS_FOR_SIGTERM, archive_of_busybox
from integration.support.host import Host

CHECKPOINTS, QUICK_CHECKPOINTS = (1, 20, 100, 300, 500, 1000, 1500), (1, 15)
LAYER_BYTES = 4 * MIB
AGE_SECONDS = 5
SETTLE_SECONDS = 4 * AGE_SECONDS
POLL_SECONDS = 0.02
IMAGE = "app:latest"
DOCKERFILE = b"FROM base:1\nCOPY payload /payload\nRUN echo built >/built\n"


def measure() -> Iterator[Row]:
    """Disk usage, images and memory at each checkpoint."""
    checkpoints = QUICK_CHECKPOINTS if os.environ.get(QUICK_VARIABLE) else CHECKPOINTS
    with swarm(["--image-gc-max-age", f"{AGE_SECONDS}s"]) as (host, engine):
        for number in range(1, checkpoints[-1] + 1):
            deploy(engine, number)
            if number in checkpoints:
                time.sleep(SETTLE_SECONDS)
                yield from _rows(host, engine, number)
        oldest = host.ctl("service", "history", "--format", "{{.Revision}}", "app").stdout.split()
        host.ctl("service", "rollback", "--to", min(filter(str.isdigit, oldest), key=int), "app")


def _rows(host: Host, engine: Engine, number: int) -> Iterator[Row]:
    du = subprocess.run(["du", "-skx", host.data_root], capture_output=True, text=True, check=False)
    memory = sum(pss_bytes(pid, "Pss_Anon") for pid in processes.with_words([str(host.directory)]))
    yield row("deploys", f"disk after {number}", "MiB", [int(du.stdout.split()[0]) / 1024])
    yield row("deploys", f"images after {number}", "", [len(engine.call("GET", "/images/json"))])
    yield row("deploys", f"memory after {number}", "MiB", [memory / MIB])


@contextlib.contextmanager
def swarm(options: Sequence[str]) -> Iterator[tuple[Host, Engine]]:
    """A new single-node swarm with the base image."""
    name = f"swarmd-d{os.getpid()}"
    host = Host(name, Path(tempfile.mkdtemp(prefix=f"{name}-")))
    host.options = ["--log-level", "info", *options]
    try:
        host.start()
        host.init()
        with contextlib.closing(Engine(host.socket.removeprefix("unix://"))) as engine:
            command = f'CMD ["/bin/sh", "-c", "{WAITS_FOR_SIGTERM}"]'
            engine.import_image(archive_of_busybox(), "base:1", command)
            yield host, engine
    finally:
        host.remove()


def deploy(engine: Engine, number: int) -> None:
    """Builds the image, creates or updates the service, and waits until the update has completed."""
    output = engine.call("POST", f"/build?t={IMAGE}", _context())
    if failure := json.loads(output.splitlines()[-1]).get("error"):
        raise EngineError(f"build {number} failed: {failure}")
    if number == 1:
        engine.create("app", IMAGE, 2, UpdateConfig={"Parallelism": 2, "Monitor": 10**6})
        engine.wait_running("app", 2, POLL_SECONDS)
        return
    environment = [f"BUILD={number}"]

    def change(spec: dict[str, Any]) -> None:
        spec["TaskTemplate"]["ContainerSpec"].update(Image=IMAGE, Env=environment)
        spec["TaskTemplate"]["ForceUpdate"] = number

    def is_complete() -> bool:
        specs = [task["Spec"]["ContainerSpec"] for task in engine.running("app")]
        return [spec.get("Env") for spec in specs] == [environment] * 2 and (
            engine.call("GET", "/services/app").get("UpdateStatus", {}).get("State") == "completed"
        )

    engine.update("app", change)
    wait(f"deploy {number}", is_complete, poll_seconds=POLL_SECONDS)


def _context() -> bytes:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w") as archive:
        for name, content in (("Dockerfile", DOCKERFILE), ("payload", os.urandom(LAYER_BYTES))):
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return data.getvalue()
