"""The step ``search``: no generated password is in a data root, a log, a backup or a response of the API."""

import time
from collections.abc import Iterator
from pathlib import Path

from common.engine_client.client import Client
from common.services.generated_secrets import SPEC_FIELD
from integration.apps.progress import WAIT_SECONDS_MAX, say
from integration.apps.swarm import Swarm
from integration.apps.trial import Trial
from integration.support.links import run

SWARM_PATHS = (
    "/swarm /nodes /services /tasks /secrets /configs /networks /swarmd/problems /swarmd/overview /swarmd/routes"
    " /swarmd/routes/logs /swarmd/volumes /swarmd/drill /swarmd/backups /swarmd/backups/status /swarmd/restores"
)
WRITTEN_BY_GITEA = b"\nPASSWD = "
"""Gitea's image copies its variables to app.ini, on a volume."""


def generated_secrets(swarm: Swarm) -> dict[str, str]:
    specs = (secret["Spec"] for secret in swarm.get("/secrets"))
    return {spec["Name"]: swarm.reveal(spec["Name"]) for spec in specs if SPEC_FIELD in spec}


def search(trial: Trial) -> None:
    swarm = trial.swarm
    values = {name: value.encode() for name, value in generated_secrets(swarm).items()}

    responses = [*_manager_responses(trial), *_node_responses(trial)]
    for path, body in responses:
        for name in (name for name, value in values.items() if value in body):
            trial.fail(f"search: {name} is in the response to {path}")

    hosts = swarm.hosts.values()
    places = [swarm.directory, *(path for host in hosts for path in (host.data_root, host.log))]
    files = _files_with(list(values.values()), places)
    for file in files:
        content = file.read_bytes()
        for name, value in values.items():
            is_giteas = name.startswith("git_") and "git_config" in str(file)
            if content.count(value) > is_giteas * content.count(WRITTEN_BY_GITEA + value):
                trial.fail(f"search: {name} is in {file}")
    if not any(file.name == "app.ini" for file in files):
        trial.fail("search: it has missed Gitea's app.ini")
    say(f"  searched {len(responses)} responses and {len(hosts)} data roots for {sorted(values)}")
    for file in files:
        say(f"  found in {file}")


def _files_with(values: list[bytes], roots: list[Path]) -> list[Path]:
    """Other file systems below a root are those of running containers."""
    patterns = [word for value in values for word in ("-e", value.decode())]
    grep = ("grep", "-lsF", *patterns, "{}", "+")
    # Files of the running applications vanish meanwhile, and grep exits with 1 if a batch has no match.
    done = run(
        "find", *roots, "-xdev", "-type", "f", "-exec", *grep, check=False, seconds=WAIT_SECONDS_MAX
    )
    return [Path(line) for line in done.stdout.splitlines()]


def _read(client: Client, path: str, **query: str) -> tuple[str, bytes]:
    return path, b"".join(client.stream(path, **query))


def _manager_responses(trial: Trial) -> Iterator[tuple[str, bytes]]:
    """From a host's socket, which redacts nothing."""
    manager, output = trial.swarm.clients()[0], {"stdout": "1", "stderr": "1"}
    for path in (*SWARM_PATHS.split(), "/swarmd/audit"):
        yield _read(manager, path)
    for one in trial.applications:
        yield _read(manager, f"/swarmd/stacks/{one.stack}")
    for kind in ("secrets", "configs"):
        for one in manager.get(f"/{kind}"):
            yield _read(manager, f"/{kind}/{one['ID']}")
    for one in manager.get("/services"):
        yield _read(manager, f"/services/{one['ID']}/logs", since="1", details="1", **output)
        for part in ("revisions", "failures"):
            yield _read(manager, f"/swarmd/services/{one['ID']}/{part}")


def _node_responses(trial: Trial) -> Iterator[tuple[str, bytes]]:
    for client in trial.swarm.clients():
        yield _read(client, "/events", since="1", until=str(int(time.time())))
        for one in client.get("/containers/json"):
            if not one["Names"][0].partition(".")[0].endswith("_cron"):  # it may be gone by now
                yield _read(client, f"/containers/{one['Id']}/json")
                yield _read(client, f"/containers/{one['Id']}/top")
