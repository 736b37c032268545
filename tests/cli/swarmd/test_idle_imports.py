"""A feature that is not in use costs no memory: the daemon imports its modules on first use."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.skips import needs_nftables
from tests.support.web_certificates import WebAuthority

pytestmark = needs_nftables

PROGRAM = """
import asyncio, json, os, random, sys
from pathlib import Path

import cli.swarmd.main
from cli.swarmd.applications import Applications
from common.pki.web_tls import client_context
from common.system.clock import SystemClock
from common.events import EventLog
from manager.security.audit.log import AuditLog
from worker.node import WorkerNode
from worker.parts.options import WorkerOptions

async def assemble():
    root, clock = Path(sys.argv[1]), SystemClock()
    options = WorkerOptions(
        data_root=root / "data", exec_root=root / "run", cgroup_parent="/idle", bridge="idle0", version="0"
    )
    worker = WorkerNode(options, EventLog(clock), clock, random.Random(0))
    assert worker.volume_sync
    audit = AuditLog(root / "audit", clock)
    Applications(None, worker.api, EventLog(clock), audit, clock, random.Random(0)).unrestricted(has_tls=False)

asyncio.run(assemble())
print(json.dumps({
    "modules": {name: getattr(module, "__file__", None) for name, module in sys.modules.items()},
    "aiohttp's CAs": len(sys.modules["aiohttp.connector"]._SSL_CONTEXT_VERIFIED.get_ca_certs()),
    "our CAs": len(client_context().get_ca_certs()),
}))
"""
LOADED_ON_FIRST_USE = {
    "manager.api.overview", "manager.api.audit", "manager.security.audit.reading",
    "manager.api.restores", "manager.api.swarm_restore", "manager.api.webhook", "manager.api.usage",
    "prometheus_client", "manager.status.metrics", "common.metrics.reports", "worker.metrics.monitor",
    "manager.api.backups", "manager.data.backups.runner", "manager.data.backups.transitions",
    "manager.status.problems.backups", "manager.routes.failure_watch", "worker.router.results",
    "jwt", "manager.security.access.identity_token", "manager.security.access.issuer_keys",
    "google.protobuf", "grpclib", "h2", "worker.api.buildkit.control", "worker.api.buildkit.session",
    "worker.volumes.moves.source", "worker.volumes.moves.target", "worker.volumes.transfer.session", "xxhash",
    "pyroute2", "yaml", "cli.swarmd.node.snapshot_rollback",
    "worker.containerfs.volume_export", "worker.containerfs.volume_import",
    "worker.api.access", "worker.images.confined", "worker.images.registry.address_filter",
    "worker.build.pipeline", "worker.build.solve", "worker.build.dockerfile", "worker.build.context.git",
    "worker.api.build", "worker.api.attach", "worker.api.lifecycle", "worker.api.parse.wire", "worker.api.stats",
    "acme", "requests", "manager.routes.tls.loop", "manager.routes.certificates", "manager.api.routes_list",
    "manager.api.services", "manager.api.logs", "manager.api.trust", "manager.status.problems.survey", "difflib",
    "common.specs.service_spec", "manager.api.parse.cluster_spec", "manager.api.parse.references",
    "manager.orchestrator.label_settings", "manager.volumes.old_copies", "cli.swarmd.node.init", "cli.swarmd.node.join",
    "worker.build.context.files", "worker.images.registry.upload", "worker.network.encryption.peers",
    "manager.orchestrator.jobs", "manager.services.stacks.releases", "manager.services.stacks.history",
    "manager.api.render.objects", "manager.api.client_store", "worker.runtime.seccomp_json",
}  # fmt: skip
NEVER_LOADED = {"cli.lab", "cli.swarmctl", "click"}
OWN_PACKAGES = ("cli.", "common.", "manager.", "worker.")
SOURCE_BYTES_MAX = 5_100_000
"""Of swarmd's own modules in an idle daemon. A byte of source takes about six of memory."""


@pytest.fixture(scope="module")
def idle(tmp_path_factory):
    directory = tmp_path_factory.mktemp("idle")
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, directory],
        check=True,
        stdout=subprocess.PIPE,
        env=os.environ | {"SSL_CERT_FILE": str(WebAuthority(directory).file)},
    )
    return json.loads(done.stdout)


def test_an_idle_daemon_has_not_imported_unused_features(idle):
    assert {"worker.api.endpoints", "manager.api.endpoints"} <= idle["modules"].keys()
    assert idle["modules"].keys() & (LOADED_ON_FIRST_USE | NEVER_LOADED) == set()


def test_new_features_do_not_grow_an_idle_daemon_unnoticed(idle):
    files = [file for name, file in idle["modules"].items() if name.startswith(OWN_PACKAGES)]
    assert sum(Path(file).stat().st_size for file in files) <= SOURCE_BYTES_MAX


def test_the_ca_bundle_is_read_only_for_swarmds_own_connections(idle):
    assert (idle["aiohttp's CAs"], idle["our CAs"]) == (0, 1)
