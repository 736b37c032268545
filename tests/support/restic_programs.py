"""Debian's restic, conda-forge's restic, and an S3 server (`rclone serve s3`), which test.sh installs."""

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
    if RCLONE is None:
        pytest.skip(NO_TOOLS)
    bucket, log = root / "buckets/swarm", root / "rclone.log"
    bucket.mkdir(parents=True, exist_ok=True)
    options = ["--addr", f"{address}:{port}", "--auth-key", ",".join(S3_ENVIRONMENT.values())]
    options += ["--config", "/dev/null", "--cache-dir", str(root / "cache")]
    with log.open("wb") as output:
        process = subprocess.Popen(
            [*prefix, RCLONE, "serve", "s3", *options, str(bucket.parent)],
            stdout=output,
            stderr=output,
        )
    try:
        deadline = time.monotonic() + 60
        while not (
            match := re.search(r"Starting s3 server on \[?http://\S+:(\d+)", log.read_text())
        ):
            assert process.poll() is None, log.read_text()
            assert time.monotonic() < deadline, log.read_text()
            time.sleep(0.02)
        yield S3Server(f"s3:http://{address}:{match[1]}/swarm", bucket, process)
    finally:
        process.kill()
        process.wait()
