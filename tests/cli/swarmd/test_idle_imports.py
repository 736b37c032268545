"""A feature that is not in use costs no memory: the daemon imports its modules on first use."""

import subprocess
import sys

PROGRAM = """
import asyncio, random, sys
from pathlib import Path

import cli.swarmd.main
from common.system.clock import SystemClock
from common.events import EventLog
from worker.node import WorkerNode
from worker.parts.options import WorkerOptions

async def assemble():
    root, clock = Path(sys.argv[1]), SystemClock()
    options = WorkerOptions(
        data_root=root / "data", exec_root=root / "run", cgroup_parent="/idle", bridge="idle0", version="0"
    )
    worker = WorkerNode(options, EventLog(clock), clock, random.Random(0))
    assert worker.api.routes() and worker.volume_sync

asyncio.run(assemble())
print(*sys.modules)
"""
LOADED_ON_FIRST_USE = {
    "manager.api.overview", "manager.api.audit", "manager.security.audit.reading",
    "manager.api.restores", "manager.api.swarm_restore", "manager.api.webhook", "manager.api.usage",
    "prometheus_client", "manager.metrics", "common.metrics.reports", "worker.metrics.monitor",
    "manager.api.backups", "manager.data.backups.runner", "manager.data.backups.transitions", "manager.health.backups",
    "jwt", "manager.security.access.identity_token", "manager.security.access.issuer_keys",
    "google.protobuf", "grpclib", "h2", "worker.api.buildkit.control", "worker.api.buildkit.session",
    "worker.volumes.moves.source", "worker.volumes.moves.target", "worker.volumes.transfer.session", "xxhash",
    "pyroute2", "yaml", "cli.swarmd.node.snapshot_rollback",
    "worker.containerfs.volume_export", "worker.containerfs.volume_import",
    "worker.api.access", "worker.images.confined", "worker.images.registry.address_filter",
}  # fmt: skip
NEVER_LOADED = {"cli.lab", "cli.swarmctl", "click"}


def test_an_idle_daemon_has_not_imported_unused_features(tmp_path):
    command = [sys.executable, "-c", PROGRAM, tmp_path]
    loaded = set(
        subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.split()
    )
    assert "worker.api.routing" in loaded
    assert loaded & (LOADED_ON_FIRST_USE | NEVER_LOADED) == set()
