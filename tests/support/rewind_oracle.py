"""Judges rewinds by the rows that tasks find, and by their versions. It imports nothing from swarmd.

Rows are positive numbers. The migration of version N adds the row -N, and deletes one.
"""

import math
from collections import defaultdict
from enum import Enum
from typing import NamedTuple

from tests.support.operator_oracle import Journal

LOSS_SECONDS_MAX = 20
"""What a failover may lose."""


class Rule(Enum):
    ALL = "a committed rewind returns every volume to the requested time, and an undo loses no row"
    NOTHING = "no volume goes back without a committed rewind"
    SCHEMA = "no task runs on data from before its migration"
    VERSION = "the services are those that ran with the data"
    MIGRATION = "only a deploy runs a migration"
    QUEUED = "the route queues requests during a rewind"
    SUCCEEDS = "a good deploy or a rewind succeeds without a fault"
    ENDS = "every release ends, and the stack runs and has its standbys again"


class Content(NamedTuple):
    at: float
    node: str
    rows: tuple[int, ...]


class RewindOracle(Journal):
    def __init__(self, now):
        super().__init__(now)
        self.contents = defaultdict(list)
        """By volume, after each write."""
        self.wanted = (0.0, math.inf)
        """The next rewind must return to an instant between these times."""
        self.committed_at = []
        self.may_migrate = False
        self._rewound = set()
        """The volumes that no task has used since a commit."""

    def committed(self):
        self.note("  the rewind is committed")
        self.committed_at.append(self._now())
        self._rewound = set(self.contents)

    def found(self, volume, node, rows):
        """A task reads a volume."""
        if not (history := self.contents[volume]):
            return
        last = history[-1]
        if volume in self._rewound:
            rule, (since, until) = Rule.ALL, self.wanted
        elif node != last.node:
            rule, since, until = Rule.NOTHING, last.at - LOSS_SECONDS_MAX, math.inf
        elif tuple(rows) == last.rows:
            return
        else:
            rule, since, until = Rule.NOTHING, math.inf, math.inf
        allowed = [item for item in history if item.at < since][-1:]
        allowed += [item for item in history if since <= item.at <= until]
        if tuple(rows) not in (item.rows for item in allowed):
            times = [item.at for item in history if item.rows == tuple(rows)]
            self.violated(rule, f"{volume} on {node} is of {times}, not of {since} to {until}")
        self._rewound.discard(volume)
        self.wrote(volume, node, rows)

    def wrote(self, volume, node, rows):
        self.contents[volume].append(Content(self._now(), node, tuple(rows)))

    def served(self, service, version, rows):
        if -version not in rows:
            self.violated(Rule.SCHEMA, f"{service} has version {version}")

    def migrating(self, version):
        if not self.may_migrate:
            self.violated(Rule.MIGRATION, f"that of version {version} has started")
