"""Ends a restic process once standard input closes: swarmd has cancelled it, or has died.

A parent-death signal would leave restic's lock in the repository: SIGKILL gives it no time to remove the lock, and
after SIGINT it dies of SIGPIPE as soon as it prints. So this process keeps restic's output pipes open.

Arguments: a pidfd of restic, and the seconds between SIGINT and SIGKILL.
"""

import select
import signal
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))

from common.system.pidfd import pidfd_send_signal


def main(pidfd: int, grace_seconds: float) -> None:
    """Returns when restic has exited or was killed."""
    poller = select.poll()
    poller.register(pidfd, select.POLLIN)
    poller.register(0, select.POLLIN)
    poller.poll()
    poller.unregister(0)
    try:
        pidfd_send_signal(pidfd, signal.SIGINT)
        if not poller.poll(grace_seconds * 1000):
            pidfd_send_signal(pidfd, signal.SIGKILL)
    except ProcessLookupError:
        return


if __name__ == "__main__":
    main(int(sys.argv[1]), float(sys.argv[2]))
