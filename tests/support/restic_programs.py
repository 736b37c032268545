"""Debian's restic, conda-forge's restic, and S3 and REST servers (`rclone serve`), which test.sh installs."""

import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest

TOOLS = Path(sys.executable).parent.parent / "backup-tools/bin"
SYSTEM_RESTIC = shutil.which("restic")
CURRENT_RESTIC = shutil.which("restic", path=TOOLS)
RCLONE = shutil.which("rclone", path=TOOLS)
NO_TOOLS = "restic and rclone from conda-forge are not installed"
S3_ENVIRONMENT = {"AWS_ACCESS_KEY_ID": "test-key", "AWS_SECRET_ACCESS_KEY": "test-secret-value"}
REST_ENVIRONMENT = {"RESTIC_REST_USERNAME": "test", "RESTIC_REST_PASSWORD": "se/cr@et+%"}


@dataclass(frozen=True)
class S3Server:
    location: str
    """The repository argument, with the bucket `swarm`."""
    directory: Path
    """The content of that bucket."""
    process: subprocess.Popen[bytes]

    environment = S3_ENVIRONMENT
    env_file = "".join(f"{name}={value}\n" for name, value in S3_ENVIRONMENT.items())


@contextmanager
def serve_s3(
    root: Path, address: str = "127.0.0.1", port: int = 0, prefix: Sequence[str] = ()
) -> Iterator[S3Server]:
    """Serves ``root``, which may be served again later. ``prefix`` enters a namespace: `ip netns exec NAME`."""
    bucket = root / "buckets/swarm"
    bucket.mkdir(parents=True, exist_ok=True)
    arguments = ["s3", "--auth-key", ",".join(S3_ENVIRONMENT.values()), str(bucket.parent)]
    with _serve(root, arguments, f"{address}:{port}", prefix) as (url, process):
        yield S3Server(f"s3:{url}/swarm", bucket, process)


@contextmanager
def serve_append_only(root: Path) -> Iterator[str]:
    """A REST server on loopback that requires ``REST_ENVIRONMENT``; yields its location."""
    user, password = REST_ENVIRONMENT.values()
    arguments = ["restic", "--append-only", "--user", user, "--pass", password, str(root / "files")]
    with _serve(root, arguments, "127.0.0.1:0", ()) as (url, _):
        yield f"rest:{url}"


@contextmanager
def _serve(
    root: Path, arguments: Sequence[str], address: str, prefix: Sequence[str]
) -> Iterator[tuple[str, subprocess.Popen[bytes]]]:
    if RCLONE is None:
        pytest.skip(NO_TOOLS)
    log = root / "rclone.log"
    options = ["--addr", address, "--config", "/dev/null", "--cache-dir", str(root / "cache")]
    with log.open("wb") as output:
        process = subprocess.Popen(
            [*prefix, RCLONE, "serve", *arguments, *options], stdout=output, stderr=output
        )
    try:
        deadline = time.monotonic() + 60
        while not (match := re.search(r"(?:server|API) on \[?(http://\S+:\d+)", log.read_text())):
            assert process.poll() is None, log.read_text()
            assert time.monotonic() < deadline, log.read_text()
            time.sleep(0.02)
        yield match[1], process
    finally:
        process.kill()
        process.wait()
