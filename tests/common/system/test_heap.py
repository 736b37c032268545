"""Buffers that threads have freed do not stay resident."""

import platform
import subprocess
import sys

import pytest

PROGRAM = """
import asyncio, re
from common.system import heap
from common.system.clock import SystemClock

def resident_mib():
    return int(re.search(r"RssAnon:\\s+(\\d+)", open("/proc/self/status").read())[1]) / 1024

def transfer():
    b"x" * (16 << 20)  # once it is freed, glibc no longer maps buffers below this size
    return [bytearray(b"x") * (1 << 20) for _ in range(40)][-1]  # the last one pins the heap

async def main():
    before = resident_mib()
    kept = await asyncio.to_thread(transfer)
    assert resident_mib() > before + 20
    async with heap.trimmed_heap(SystemClock()) as note_activity, asyncio.timeout(15):
        for _ in range(2):
            while resident_mib() > before + 5:
                await asyncio.sleep(0.01)
            kept = await asyncio.to_thread(transfer)
            note_activity()

heap.TRIM_SECONDS = 0.01
heap.use_one_arena()
asyncio.run(main())
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_freed_buffers_are_returned_to_the_kernel() -> None:
    subprocess.run([sys.executable, "-c", PROGRAM], check=True)
