"""What a usual command loads before it runs: most of its time goes there."""

import json
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.unix_api import UnixApi

PROGRAM = """
import json, sys
before = set(sys.modules)
from cli.swarmctl.main import main
try:
    main()
finally:
    print(json.dumps(sorted(set(sys.modules) - before)), file=sys.stderr)
"""
EVERY = {
    "cli", "cli.swarmctl", "cli.swarmctl.client", "cli.swarmctl.command_table", "cli.swarmctl.errors",
    "cli.swarmctl.flags", "cli.swarmctl.flags.declaration", "cli.swarmctl.parser", "cli.swarmctl.main",
    "cli.swarmctl.root",
    "cli.swarmctl.output", "cli.swarmctl.output.display", "common", "common.engine_client",
    "common.engine_client.client", "common.engine_client.duplex", "common.engine_client.http1",
    "common.error_codes", "common.text", "common.text.plain_text",
}  # fmt: skip
LISTS = {
    "cli.swarmctl.flags.list_flags",
    "cli.swarmctl.output.columns", "cli.swarmctl.output.formatting", "cli.swarmctl.output.table",
    "common.system", "common.text.sizes", "common.text.spans",
}  # fmt: skip
COMMANDS = {
    "--help": {"cli.swarmctl.help_text"},
    "ps": {
        *LISTS, "cli.swarmctl.all_nodes", "cli.swarmctl.container_lookup", "cli.swarmctl.containers",
        "cli.swarmctl.containers.lists",
        "cli.swarmctl.flags.log_flags",
        "common.system.stopwatch",
    },
    "images": {
        *LISTS, "cli.swarmctl.all_nodes", "cli.swarmctl.images", "cli.swarmctl.images.lists", "common.system.stopwatch",
        "common.text.wording",
    },
    "service ls": {
        *LISTS, "cli.swarmctl.commands", "cli.swarmctl.commands.service", "cli.swarmctl.flags.log_flags",
        "cli.swarmctl.output.job_text", "cli.swarmctl.output.tasks", "common.system.stopwatch",
    },
    "stack ls": {
        *LISTS, "cli.swarmctl.commands", "cli.swarmctl.commands.stack", "cli.swarmctl.failover",
        "cli.swarmctl.commands.service", "cli.swarmctl.compose", "cli.swarmctl.compose.labels",
        "cli.swarmctl.flags.log_flags", "cli.swarmctl.output.job_text", "cli.swarmctl.output.sleeping",
        "cli.swarmctl.output.tasks", "cli.swarmctl.protection", "cli.swarmctl.survival",
        "common.system.stopwatch", "common.text.wording",
    },
    "node ls": {
        *LISTS, "cli.swarmctl.commands", "cli.swarmctl.commands.node", "cli.swarmctl.flags.arguments",
        "cli.swarmctl.output.tasks", "common.system.stopwatch", "common.text.numbers",
    },
}  # fmt: skip
"""The modules of ours that each loads, beside ``EVERY``."""
STANDARD = {
    "__future__", "contextlib", "collections", "contextvars", "copyreg", "enum", "functools", "importlib", "itertools",
    "json", "keyword", "math", "operator", "re", "reprlib", "textwrap", "types", "typing", "warnings",
}  # fmt: skip
"""The modules of Python that they may load: none of these takes long."""
if sys.version_info >= (3, 14):  # Python's start no longer loads io; NamedTuple needs the other two
    STANDARD |= {"annotationlib", "ast", "io"}


@pytest.mark.parametrize("command", COMMANDS)
def test_a_usual_command_loads_only_what_it_needs(api: UnixApi, command: str) -> None:
    for path in ("/containers/json", "/images/json", "/services", "/nodes"):
        api.answer(f"GET {path}", [])
    api.answer("GET /info", {})
    words = [sys.executable, "-c", PROGRAM, "-H", api.host, *command.split()]
    ended = subprocess.run(words, capture_output=True, text=True, check=True, timeout=60)
    loaded = set(json.loads(ended.stderr))
    ours = {name for name in loaded if name.partition(".")[0] in ("cli", "common")}
    assert sorted(ours) == sorted(EVERY | COMMANDS[command])
    others = {name.partition(".")[0] for name in loaded - ours}
    assert {name for name in others if name[0] != "_" or name == "__future__"} <= STANDARD


IMPORTS = """
import importlib, json, sys
import cli.swarmctl.main
for name in sys.argv[1:]:
    importlib.import_module(f"cli.swarmctl.{name}")
print(json.dumps(sorted(sys.modules)))
"""
SLOW = {"asyncio", "click", "dataclasses", "pathlib", "socket", "subprocess", "typing_extensions", "yaml"}  # fmt: skip
"""Each takes at least a tenth of the time of ``ps``."""
MODULES = {
    "lists": (
        ("commands.config commands.info commands.inspect commands.network commands.node commands.secret "
        "commands.stack commands.status commands.swarm commands.version commands.volume"),
        set(),
    ),
    "containers": ("containers.exec containers.lifecycle containers.run", set()),
    "service writes": ("commands.service_deploy commands.service_rollouts service_wait", {"dataclasses"}),
    "image transfers": ("images.transfer", {"dataclasses", "pathlib"}),
    "stack deploy": ("commands.stack_deploy", SLOW - {"asyncio", "click", "socket", "subprocess"}),
}  # fmt: skip
"""Modules of other frequent commands, and which of ``SLOW`` they need."""


@pytest.mark.parametrize("group", MODULES)
def test_other_commands_load_no_slow_module_that_they_do_not_need(group: str) -> None:
    names, needed = MODULES[group]
    words = [sys.executable, "-c", IMPORTS, *names.split()]
    ended = subprocess.run(words, capture_output=True, text=True, check=True, timeout=60)
    assert SLOW.intersection(json.loads(ended.stdout)) == needed


def test_the_entry_point_collects_no_garbage_before_or_after_a_command(api: UnixApi) -> None:
    api.answer("GET /containers/json", [])
    program = """
import atexit, gc, sys
import swarmd_entry
gc.callbacks.append(lambda *_: print("collected", file=sys.stderr))
atexit.register(gc.callbacks.clear)
atexit.register(lambda: print(gc.get_freeze_count() > 1000, gc.isenabled(), file=sys.stderr))
swarmd_entry.swarmctl()
"""
    words = [sys.executable, "-c", program, "-H", api.host, "ps"]
    scripts = Path(__file__).parents[3] / "scripts"
    ended = subprocess.run(
        words, cwd=scripts, capture_output=True, text=True, check=True, timeout=60
    )
    assert ended.stderr == "True True\n"


def test_runs_without_standard_output(api: UnixApi) -> None:
    api.answer("GET /containers/json", [])
    words = [sys.executable, "-m", "cli.swarmctl.main", "-H", api.host, "ps"]
    command = shlex.join(words)
    ended = subprocess.run(["sh", "-c", f"{command} >&-"], capture_output=True, check=False)
    assert (ended.returncode, ended.stderr) == (0, b"")
