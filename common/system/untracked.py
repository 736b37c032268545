"""Hides immutable values from the garbage collector, whose full collection visits every tracked object in one step.

CPython stops tracking tuples of strings and numbers, since they cannot be part of a reference cycle. This does the same
for other values; reference counting still frees them. ``gc.freeze`` is no alternative: it would also hide connections
and asyncio tasks, whose cycles would then leak.
"""

import ctypes
import gc
from collections.abc import Iterable
from typing import Final

_untrack: Final = ctypes.PYFUNCTYPE(None, ctypes.py_object)(
    ("PyObject_GC_UnTrack", ctypes.pythonapi)
)


def untrack(values: Iterable[object]) -> None:
    """Each value must be immutable and hold only plain data and other such values: a cycle through it would leak."""
    for value in filter(gc.is_tracked, values):
        _untrack(value)
