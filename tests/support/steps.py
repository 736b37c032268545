"""The cost of a piece of work as a number that is the same each time: how many instructions of Python it takes."""

import gc
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType


def steps(work: Callable[[], object]) -> int:
    """Does it, and counts the instructions of the interpreter in this thread.

    What a function in C walks by itself, such as ``list``, is not seen.
    """
    with counting_steps() as counted:
        work()
    return counted()


@contextmanager
def counting_steps() -> Iterator[Callable[[], int]]:
    """Like ``steps``, for the calls in a block, which may await. Yields a function that returns the count."""
    count = 0

    def trace(frame: FrameType, event: str, _: object) -> object:
        nonlocal count
        frame.f_trace = trace  # without it, Python 3.14 ignores the request for opcodes
        frame.f_trace_lines, frame.f_trace_opcodes = False, True
        count += event == "opcode"
        return trace

    before, was_collecting = sys.gettrace(), gc.isenabled()
    gc.disable()  # a collection would run the finalizers of other tests' objects, which would be counted
    sys.settrace(trace)  # type: ignore[arg-type]
    try:
        yield lambda: count
    finally:
        sys.settrace(before)
        if was_collecting:
            gc.enable()
