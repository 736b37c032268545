"""From a project to what runs: what ``stack deploy``, ``stack plan`` and ``compose up`` have in common."""

from dataclasses import dataclass, replace
from typing import Final

from cli.swarmctl.client import Client
from cli.swarmctl.compose.cluster import Cluster
from cli.swarmctl.compose.deploy import Deployment
from cli.swarmctl.compose.files import show_warnings
from cli.swarmctl.compose.plan import Plan, plan
from cli.swarmctl.compose.project import Project
from cli.swarmctl.compose.screen import Screen
from cli.swarmctl.compose.service_spec import Placed
from cli.swarmctl.compose.stack import Stack, stack_of

LOCAL_HOSTS: Final = "unix://"
"""Only behind a socket of this machine has swarmd the files that are here."""
_VOLUMES_FEATURE: Final = "volumes"
"""``common.features.VOLUMES``; that module is slow to load."""
_ELSEWHERE: Final = "these folders must be on every node, for swarmd is on another machine: {}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Options:
    """How a project is deployed, as the command line says it."""

    prunes: bool = False
    """What the files have no more is removed."""
    resolve: str = "always"
    """When registries are asked for digests: "always", "changed", "never"."""
    sends_credentials: bool = False
    """Nodes get the user's credentials for registries."""
    all_here: bool = False
    """All services stay on this node."""
    builds: str = "missing"
    """When images are built for services that have no other: "always", "missing", "never"."""


def planned(client: Client, project: Project, options: Options) -> tuple[Cluster, Stack, Plan]:
    """What deploying a project would do. Images are built first."""
    if project.local_paths and not client.host.startswith(LOCAL_HOSTS):
        show_warnings([_ELSEWHERE.format(", ".join(sorted(project.local_paths)))])
        project = replace(project, local_paths=frozenset())
    built: dict[str, str] = {}
    if any("build" in service for service in project.services.values()):
        from cli.swarmctl.compose import build  # noqa: PLC0415 - slow to load

        names = build.built_here(project, named_too=options.all_here)
        project = build.with_images(project)
        stack_of(project, Placed())  # what is wrong is told before anything is built
        built = build.build_images(client, project, names, build.When(options.builds))
    is_here = options.all_here or bool(project.local_paths)
    swarm = client.get("/info")["Swarm"] if is_here else {}
    # Until the feature is enabled, the swarm may have a manager that refuses the label.
    features = (swarm.get("Cluster") or {}).get("SwarmdFeatures") or ()
    placed = Placed(
        node_id=swarm.get("NodeID", ""),
        everything=options.all_here,
        built=built,
        keeps_anonymous_volumes=options.all_here and _VOLUMES_FEATURE in features,
    )
    stack = stack_of(project, placed)
    cluster = Cluster(client, sends_credentials=options.sends_credentials)
    present = cluster.present(stack)
    stack = replace(stack, services=cluster.with_digests(stack, present.services, options.resolve))
    found = plan(stack, present, cluster.has_content, prunes=options.prunes)
    show_warnings([*stack.warnings, *found.warnings])
    if external := stack.external["volumes"]:
        from cli.swarmctl.compose import volumes  # noqa: PLC0415 - rarely needed

        show_warnings(volumes.external_volume_warnings(client, external))
    return cluster, stack, found


def deploy(
    client: Client,
    found: tuple[Cluster, Stack, Plan],
    *,
    waits: bool,
    is_quiet: bool,
    wait_seconds: float = 0.0,
) -> None:
    """Does what was planned.

    Args:
        client: Of the cluster.
        found: What ``planned`` gave.
        waits: Whether to return only when the services have converged.
        is_quiet: Whether to show no progress.
        wait_seconds: How long they may take; 0: as long as they need.

    Raises:
        click.ClickException: a service failed.
    """
    cluster, stack, steps = found
    screen = Screen(is_quiet=is_quiet)
    try:
        deployment = Deployment(client, cluster, stack, steps, screen, wait_seconds=wait_seconds)
        deployment.run(waits=waits)
    finally:
        screen.close()
    if not steps.steps:
        screen.say(f"Nothing changes in the stack {stack.name}.")
