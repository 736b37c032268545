"""Ends a restic process once standard input closes: swarmd has cancelled it, or has died.

A parent-death signal would leave restic's lock in the repository: SIGKILL gives it no time to remove the lock, and
after SIGINT it dies of SIGPIPE as soon as it prints. So this process keeps restic's output pipes open. It also keeps
restic's input open until swarmd sends a byte, because restic would save a stream that ends early.

Arguments: a pidfd of restic, the descriptor of restic's input or -1, and the seconds between SIGINT and SIGKILL.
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


def main(pidfd: int, restic_input: int, grace_seconds: float) -> None:
    """Returns when restic has exited or was killed."""
    poller = select.poll()
    poller.register(pidfd, select.POLLIN)
    poller.register(0, select.POLLIN)
    while pidfd not in dict(poller.poll()) and os.read(0, 1):
        os.close(restic_input)
        restic_input = -1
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
    main(int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]))
