"""Ends a restic process once standard input closes: swarmd has cancelled it, or has died.

A parent-death signal would leave restic's lock in the repository: SIGKILL gives it no time to remove the lock, and
after SIGINT it dies of SIGPIPE as soon as it prints. So this process keeps restic's output pipes open. It also keeps
restic's input open until after the signal, because restic would save a stream that ends early.

Arguments: the seconds between SIGINT and SIGKILL, a pidfd of restic, and the socket of its input if it has one.
"""

import os
import select
import signal
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))

from common.system.pidfd import pidfd_send_signal

_NOTICE_SECONDS = 1.0
"""The time for restic to notice SIGINT. Current releases then exit only once their input has ended."""


def main(grace_seconds: float, pidfd: int, restic_input: int = -1) -> None:
    """Returns when restic has exited or was killed."""
    poller = select.poll()
    poller.register(pidfd, select.POLLIN)
    poller.register(0, select.POLLIN)
    poller.poll()
    poller.unregister(0)
    try:
        pidfd_send_signal(pidfd, signal.SIGINT)
        if restic_input >= 0 and not poller.poll(_NOTICE_SECONDS * 1000):
            os.close(restic_input)
        if not poller.poll(grace_seconds * 1000):
            pidfd_send_signal(pidfd, signal.SIGKILL)
    except ProcessLookupError:
        return


if __name__ == "__main__":
    main(float(sys.argv[1]), *map(int, sys.argv[2:]))
