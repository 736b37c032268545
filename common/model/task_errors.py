"""The sentences in ``TaskStatus.err`` that decisions depend on: the writer of each, and its reader.

A stored task status has no error code, and agents of earlier releases report the same sentences: do not reword them.
"""

from typing import Final

_EXITED: Final = "task: non-zero exit"
_START_FAILED: Final = "starting container failed"
_WAITING: Final = "waiting for task {} to stop"
OTHER_SERVICE: Final = "a service outside this stack, with the ID "
"""Credentials that are restricted to a stack read its errors, so these contain no names of other stacks."""
CUT_OFF: Final = (
    "task: the node was disconnected from the managers for longer than swarmd.disconnect.stop-after"
)
_CUT_OFF_IN_0_1_0: Final = "task: the node has had no manager for longer than"
CONTAINER_REMOVED: Final = b"swarmd: the log of this task is gone: its container was removed\n"
"""An agent sends this line in place of such a log; the manager adds the lines that it has saved."""


def exited(exit_code: int, cause: str) -> str:
    """Docker's error for a program that has run and failed."""
    return f"{_EXITED} ({exit_code}): {cause}" if cause else f"{_EXITED} ({exit_code})"


def has_exited(err: str) -> bool:
    """Whether the error is ``exited``. A task that was stopped, or never started, has an exit code too."""
    return err.startswith(_EXITED)


def is_cut_off(err: str) -> bool:
    """Whether the error is ``CUT_OFF``. Only for agents up to release 0.3.0, which report no ``cut_off_in``."""
    return err.startswith((CUT_OFF, _CUT_OFF_IN_0_1_0))


def start_failed(cause: str) -> str:
    """Docker's error for a container that could not be started."""
    return f"{_START_FAILED}: {cause}"


def has_failed_to_start(err: str) -> bool:
    """Whether the error is ``start_failed``."""
    return err.startswith(_START_FAILED)


def waiting_for(task_id: str, resource: str) -> str:
    """The error of a READY task whose volume, host port or address another task still uses."""
    return f"{_WAITING.format(task_id)} and release {resource}"


def is_waiting_for(task_id: str, err: str) -> bool:
    """Whether the error is ``waiting_for`` this task."""
    return err.startswith(_WAITING.format(task_id))
