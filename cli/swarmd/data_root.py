"""Every kind of file below the data root: whether it survives a power failure, and what happens if it is damaged.

A new kind of file needs a rule here and a row in docs/reference/data-root.md.
``integration/hosts/test_damaged_files.py`` fails on a file without a rule, and checks the rules against a running
swarmd.
"""

from dataclasses import dataclass
from enum import StrEnum
from fnmatch import fnmatchcase
from typing import Final


class Kind(StrEnum):
    """How a file is protected from a power failure."""

    DURABLE = "durable"
    """Flushed before the command or report that depends on it is acknowledged."""
    REBUILDABLE = "rebuildable"
    """Not flushed. It is checked when it is read, or never read after a restart."""


class IfDamaged(StrEnum):
    """What swarmd does with a file that is empty, truncated or missing."""

    DISCARDED = "discarded"
    """It continues without the file, or without its damaged part, and loses nothing that it needs."""
    REPORTED = "reported"
    """It moves the file to the quarantine, repairs what it can, and reports a problem."""
    KEPT = "kept"
    """The content is an application's, so swarmd neither checks nor deletes it."""
    FATAL = "fatal"
    """The node cannot be a member of its swarm. The error names the recovery."""


@dataclass(frozen=True, slots=True)
class Rule:
    """One kind of file."""

    pattern: str
    """Relative to the data root. ``*`` matches within a name, and a final ``/**`` everything below a directory."""
    kind: Kind
    if_damaged: IfDamaged

    def matches(self, path: str) -> bool:
        """Whether a path relative to the data root is of this kind."""
        names, patterns = path.split("/"), self.pattern.split("/")
        if patterns[-1] == "**":
            names = names[: len(patterns)]
        return len(names) == len(patterns) and all(map(fnmatchcase, names, patterns))


def _rules(kind: Kind, if_damaged: IfDamaged, patterns: str) -> list[Rule]:
    return [Rule(pattern, kind, if_damaged) for pattern in patterns.split()]


RULES: Final = (
    *_rules(
        Kind.DURABLE,
        IfDamaged.FATAL,
        """
        swarm/node  swarm/certificates/swarm-node.crt  swarm/certificates/swarm-node.key
        swarm/certificates/swarm-root-ca.crt  swarm/raft/key  swarm/raft/log-*  swarm/raft/snapshot-*
        """,
    ),
    *_rules(
        Kind.DURABLE,
        IfDamaged.REPORTED,
        """
        images/index  images/configs/*  images/blobs/*
        images/layers/*/fs/**  images/layers/*/size  images/layers/*/implicit  images/layers/*/summary
        containers/*/record  volumes/*/record  network/networks/*/record  agent/volumes  wireguard-keys
        volumes/*/record.kept
        """,
    ),
    *_rules(
        Kind.DURABLE,
        IfDamaged.KEPT,
        "volumes/*/_data/**  containers/*/upper/**  swarm/snapshots/**  audit/*",
    ),
    *_rules(
        Kind.DURABLE,
        IfDamaged.DISCARDED,
        """
        engine-id  swarm/addresses  swarm/raft/features  images/service-use  network/*.json
        agent/volumes.frozen  swarm/certificates/swarm-node.key.next  volumes/.standbys/**  agent/assignments.encrypted
        """,
    ),
    *_rules(
        Kind.REBUILDABLE,
        IfDamaged.DISCARDED,
        """
        images/partial/*  images/tmp/**  images/unflushed/**  images/boot-id  build/boot-id
        build/steps/*  build/mounts/*/name  build/mounts/*/size  build/mounts/*/unflushed  build/containers/**
        containers/*/flushed  containers/*/still  containers/*/work/**  volumes/*/unflushed
        network/addresses/*  network/gateway/*  network/networks/*/addresses/*
        agent/assignments  agent/last-answer  agent/pairs
        swarm/certificates/joined  disk-probe  reserve/*  swarm/raft/reserve
        swarm/raft/watermark  agent/boot-id  volumes/.index-*/**  task-logs/**
        images/ages  build/ages  task-logs.ages  swarm/snapshots.ages
        """,
    ),
    *_rules(
        Kind.REBUILDABLE,
        IfDamaged.KEPT,
        "containers/*/*.log*  access-log/*  build/mounts/*/files/**  restic-cache/**  damaged/**",
    ),
)


def rule_of(path: str) -> Rule | None:
    """The rule for a path relative to the data root. An incomplete replacement (``.new``) has that of its file."""
    return next((rule for rule in RULES if rule.matches(path.removesuffix(".new"))), None)
