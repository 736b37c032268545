"""The application of ``standby_sizes``: ``standby_writer.py VOLUME FILES SPAN_BYTES WRITES_PER_COMMIT``.

It overwrites random pages in the first ``SPAN_BYTES`` of random files, and commits to a log up to 100 times a second.
At the end of its input, it prints the longest time between two commits.
"""

import os
import random
import select
import sys
import time
from pathlib import Path

PAGE_BYTES = 8192
FILES_PER_DIRECTORY = 100
COMMIT_SECONDS = 0.01


def path_of(volume: Path, number: int) -> Path:
    return volume / f"{number // FILES_PER_DIRECTORY}/{number}"


def main(volume: Path, files: int, span_bytes: int, writes: int) -> None:
    size, longest = min(span_bytes, PAGE_BYTES), 0.0
    with (volume / "log").open("wb", buffering=0) as log:
        print("ready", flush=True)
        last, is_done = time.monotonic(), False
        while not is_done:
            is_done = bool(select.select([sys.stdin], [], [], COMMIT_SECONDS)[0])
            for _ in range(writes):
                with path_of(volume, random.randrange(files)).open("r+b", buffering=0) as file:
                    file.seek(random.randrange(0, span_bytes, size))
                    file.write(os.urandom(size))
            log.write(b"commit\n")
            os.fdatasync(log.fileno())
            previous, last = last, time.monotonic()
            longest = max(longest, last - previous)
    print(longest)


if __name__ == "__main__":
    main(Path(sys.argv[1]), *map(int, sys.argv[2:]))
