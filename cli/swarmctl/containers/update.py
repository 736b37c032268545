"""swarmctl container update and prune."""

from typing import Any

from cli.swarmctl.client import current_client
from cli.swarmctl.errors import usage_errors, wrong_usage
from cli.swarmctl.flags import container_flags
from cli.swarmctl.flags.declaration import NODE, argument, command
from cli.swarmctl.flags.flag_tables import given_flags, option_of
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import each, exit_on_failure
from cli.swarmctl.prune import PRUNE_FLAGS, prune_one


@command(argument("names", "CONTAINER..."), *map(option_of, container_flags.LIMITS), NODE)
def update(names: tuple[str, ...], **options: Any) -> None:  # noqa: ANN401 - flags of the table
    """Update configuration of one or more containers."""
    with usage_errors():
        body = container_flags.updated(given_flags(options))
    if not body:
        raise wrong_usage("you must provide one or more flags when using this command")

    def one(name: str) -> None:
        answer = current_client().post(f"/containers/{name}/update", body) or {}
        for warning in answer.get("Warnings") or []:
            echo(f"WARNING: {warning}", err=True)
        echo(name)

    exit_on_failure(each(names, one)[1])


@command(*PRUNE_FLAGS, NODE)
def prune(filters: tuple[str, ...], *, force: bool) -> None:
    """Remove all stopped containers."""
    prune_one("containers", filters, force=force)
