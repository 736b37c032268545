"""The entry points of swarmctl and swarmd, installed as a top-level module by ``build_backend.py``.

Our packages have common names. With ``PYTHONPATH=.`` in a project that has its own ``cli`` or ``common``, an entry
point in one of them would run that project's code. This module has a unique name, and searches ``PYTHONPATH`` last.
The variable itself is unchanged: Compose files and ``run -e`` may refer to it.
"""

# ruff: noqa: PLC0415, PTH100, PTH120 - imports follow the change of sys.path; pathlib is slow to load
import gc
import os
import sys

YOUNG_THRESHOLD = 100_000
"""Allocations before swarmctl collects garbage: more than its imports make, which leave none. The default is 700."""


def _search_python_path_last() -> None:
    if python_path := os.environ.get("PYTHONPATH"):
        foreign = {os.path.abspath(entry) for entry in python_path.split(os.pathsep)}
        foreign.discard(os.path.dirname(os.path.abspath(__file__)))  # pip install --target
        sys.path.sort(key=lambda entry: os.path.abspath(entry) in foreign)


def swarmctl() -> None:
    """Runs the CLI."""
    _search_python_path_last()
    gc.set_threshold(YOUNG_THRESHOLD)
    from cli.swarmctl.main import main

    try:
        main()
    finally:
        gc.freeze()  # otherwise Python searches all objects for cycles several times while it exits


def swarmd() -> None:
    """Runs the daemon."""
    _search_python_path_last()
    from cli.swarmd.main import main

    main()
