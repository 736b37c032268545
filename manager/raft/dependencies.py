"""The dependencies of a Raft member: clock, random numbers, links, threads, rules, settings."""

import logging
import os
import random  # noqa: TID251 - only named as a type
from collections.abc import Callable
from dataclasses import dataclass, field

from common.system.clock import Clock
from common.system.lag import Lag
from manager.raft.io_thread import ThreadWorker, Worker
from manager.raft.log import StateMachine
from manager.raft.membership import Peer
from manager.raft.rules import Rules
from manager.raft.settings import RaftSettings
from manager.raft.transport.links import Links

EXIT_STATUS = 70
"""EX_SOFTWARE of sysexits(3)."""

_log = logging.getLogger("swarmd.raft")

FailStop = Callable[[str, BaseException], None]
"""Called with a description and the error; does not return in production."""


def stop_process(reason: str, error: BaseException) -> None:
    """Exits the process at once, before anything else is acknowledged. Containers keep running."""
    _log.critical("stopping immediately: %s", reason, exc_info=error)
    logging.shutdown()
    os._exit(EXIT_STATUS)


def _nothing(_leads: bool) -> None:  # noqa: FBT001 - the callback's one argument
    pass


@dataclass(frozen=True, slots=True, kw_only=True)
class RaftDependencies:
    """Everything that a member needs besides its storage."""

    me: Peer
    machine: StateMachine
    links: Links
    clock: Clock
    rng: random.Random
    settings: RaftSettings = field(default_factory=RaftSettings)
    rules: Rules = field(default_factory=Rules)
    lag: Lag = field(default_factory=Lag)
    """Of this process; each turn is a measurement."""
    on_leadership: Callable[[bool], None] = _nothing
    """Called with True when this member leads and has applied all earlier entries; with False at the end."""
    on_members: Callable[[], None] = lambda: None
    """Called when the members or their addresses may have changed."""
    on_removed: Callable[[], None] = lambda: None
    """Called once when this member was removed permanently."""
    fail_stop: FailStop = stop_process
    new_worker: Callable[[str], Worker] = ThreadWorker
    """One thread for each purpose: the log must not wait for a snapshot."""
