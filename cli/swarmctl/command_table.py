"""All commands, with the modules that are imported when they are called."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple


class Lazy(NamedTuple):
    """A command whose module is imported on use, so that swarmctl starts fast."""

    help: str
    module: str
    attribute: str = "command"
    section: str = "Commands"
    """The heading in ``--help``; empty hides the command."""


_COMMON, _MANAGEMENT, _OTHER = "Common Commands", "Management Commands", "Commands"


def _of(noun: str, text: str, section: str = _MANAGEMENT) -> Lazy:
    return Lazy(text, f"cli.swarmctl.commands.{noun}", section=section)


def _container(module: str, attribute: str, text: str) -> Lazy:
    return Lazy(text, f"cli.swarmctl.containers.{module}", attribute)


def _image(module: str, attribute: str, text: str, section: str = "Commands") -> Lazy:
    return Lazy(text, f"cli.swarmctl.images.{module}", attribute, section)


CONTAINER_COMMANDS: Mapping[str, Lazy] = {
    "attach": _container(
        "attach",
        "attach",
        "Attach local standard input, output, and error streams to a running container",
    ),
    "commit": _container("files", "commit", "Create a new image from a container's changes"),
    "cp": _container("cp", "cp", "Copy files/folders between a container and the local filesystem"),
    "create": _container("run", "create", "Create a new container"),
    "diff": _container(
        "files", "diff", "Inspect changes to files or directories on a container's filesystem"
    ),
    "exec": _container("exec", "exec_", "Execute a command in a running container"),
    "export": _container("files", "export", "Export a container's filesystem as a tar archive"),
    "inspect": _container(
        "lists", "inspect", "Display detailed information on one or more containers"
    ),
    "kill": _container("lifecycle", "kill", "Kill one or more running containers"),
    "logs": _container("lists", "logs", "Fetch the logs of a container"),
    "ls": _container("lists", "ls", "List containers"),
    "pause": _container("lifecycle", "pause", "Pause all processes within one or more containers"),
    "port": _container("lists", "port", "List port mappings for the container"),
    "prune": _container("update", "prune", "Remove all stopped containers"),
    "rename": _container("lifecycle", "rename", "Rename a container"),
    "restart": _container("lifecycle", "restart", "Restart one or more containers"),
    "rm": _container("lifecycle", "remove", "Remove one or more containers"),
    "run": _container("run", "run", "Create and run a new container from an image"),
    "start": _container("attach", "start", "Start one or more stopped containers"),
    "stats": _container(
        "stats", "stats", "Display a live stream of container(s) resource usage statistics"
    ),
    "stop": _container("lifecycle", "stop", "Stop one or more running containers"),
    "top": _container("lists", "top", "Display the running processes of a container"),
    "unpause": _container(
        "lifecycle", "unpause", "Unpause all processes within one or more containers"
    ),
    "update": _container("update", "update", "Update configuration of one or more containers"),
    "wait": _container(
        "lifecycle", "wait", "Block until one or more containers stop, then print their exit codes"
    ),
    "ps": _container("lists", "ls", "List containers")._replace(section=""),
}
"""Subcommands of ``container``."""

IMAGE_COMMANDS: Mapping[str, Lazy] = {
    "build": Lazy("Build an image from a Dockerfile", "cli.swarmctl.build.command"),
    "history": _image("lists", "history", "Show the history of an image"),
    "import": _image(
        "archives",
        "import_image",
        "Import the contents from a tarball to create a filesystem image",
    ),
    "inspect": _image("lists", "inspect", "Display detailed information on one or more images"),
    "load": _image("archives", "load", "Load an image from a tar archive or STDIN"),
    "ls": _image("lists", "ls", "List images"),
    "prune": _image("remove", "prune", "Remove unused images"),
    "pull": _image("transfer", "pull", "Download an image from a registry"),
    "push": _image("transfer", "push", "Upload an image to a registry"),
    "rm": _image("remove", "remove", "Remove one or more images"),
    "save": _image("archives", "save", "Save one or more images to a tar archive"),
    "tag": _image("remove", "tag", "Create a tag TARGET_IMAGE that refers to SOURCE_IMAGE"),
    "list": _image("lists", "ls", "List images", section=""),
    "remove": _image("remove", "remove", "Remove one or more images", section=""),
}
"""Subcommands of ``image``."""

REGISTRY_COMMANDS: Mapping[str, Lazy] = {
    "login": _image("login", "login", "Authenticate to a registry"),
    "logout": _image("login", "logout", "Log out from a registry"),
    "search": _image("lists", "search", "Search Docker Hub for images"),
}
"""Commands that exist at the top level only, as with docker."""

COMMANDS: Mapping[str, Lazy] = {
    **{
        name: CONTAINER_COMMANDS[name]._replace(section=_COMMON)
        for name in (
            "run", "exec", "ps", "logs", "stop", "start", "restart", "rm", "attach", "cp", "top", "stats",
        )
    },
    **{name: IMAGE_COMMANDS[name]._replace(section=_COMMON) for name in ("pull", "push")},
    "build": IMAGE_COMMANDS["build"]._replace(section=_COMMON),
    "images": IMAGE_COMMANDS["ls"]._replace(section=_COMMON),
    **{name: lazy._replace(section=_COMMON) for name, lazy in REGISTRY_COMMANDS.items()},
    "container": _of("container", "Manage containers"),
    "image": _of("image", "Manage images"),
    "builder": Lazy("Manage builds", "cli.swarmctl.build.builder", section=_MANAGEMENT),
    "volume": _of("volume", "Manage volumes"),
    "network": _of("network", "Manage networks"),
    "service": _of("service", "Manage services"),
    "stack": _of("stack", "Manage Swarm stacks"),
    "compose": _of("compose", "Define and run multi-container applications on this node"),
    "node": _of("node", "Manage Swarm nodes"),
    "secret": _of("secret", "Manage Swarm secrets"),
    "config": _of("config", "Manage Swarm configs"),
    "swarm": _of("swarm", "Manage Swarm"),
    "system": _of("system", "Manage swarmd: disk usage, prune, events"),
    "lab": _of("lab", "Manage a lab: a cluster of many hosts on this machine"),
    "completion": _of("completion", "Complete names with the tab key: how to switch it on", _OTHER),
    "events": _of("events", "Get real time events from the server", _OTHER),
    "inspect": _of("inspect", "Return low-level information on swarmd objects", _OTHER),
    "help": _of("help", "Help about the command", _OTHER),
    "info": _of("info", "Display system-wide information", _OTHER),
    "status": _of("status", "Show the problems of nodes, services and volumes", _OTHER),
    "version": _of("version", "Show the swarmctl and swarmd version information", _OTHER),
    **{
        name: CONTAINER_COMMANDS[name]._replace(section="")
        for name in (
            "commit", "create", "diff", "export", "kill", "pause", "port", "rename", "unpause", "update", "wait",
        )
    },
    **{name: IMAGE_COMMANDS[name]._replace(section="") for name in ("history", "import", "load", "save", "tag")},
    "rmi": IMAGE_COMMANDS["rm"]._replace(section=""),
}  # fmt: skip
"""The top-level commands. The last ones exist as with docker, but are listed only by ``container --help`` and
``image --help``."""

LISTS: Mapping[str, Mapping[str, Lazy]] = {
    noun: {name: Lazy("", f"cli.swarmctl.commands.{noun}_lists", name) for name in names}
    for noun, names in (
        ("service", ("ls", "ps", "logs")),
        ("node", ("ls", "ps")),
        ("stack", ("ls", "ps", "services")),
        ("network", ("ls",)),
        ("volume", ("ls",)),
    )
}
"""Subcommands in modules of their own, which load faster than those of their nouns."""


def found(words: Sequence[str]) -> tuple[Lazy | None, Sequence[str]]:
    """The command that these words begin with, and its arguments; None: click is to find it."""
    noun, *rest = words or ("",)
    subcommands = {"container": CONTAINER_COMMANDS, "image": IMAGE_COMMANDS, **LISTS}.get(noun)
    if subcommands is None:
        return COMMANDS.get(noun), rest
    return subcommands.get(rest[0] if rest else ""), rest[1:]
