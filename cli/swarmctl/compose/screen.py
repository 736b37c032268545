"""Displays the status of a release, with the services that are not submitted yet."""

from collections.abc import Mapping, Sequence

from cli.swarmctl.output.status_screen import StatusScreen
from common.operation import Row, Status


class Screen(StatusScreen):
    """Shows the services of one stack."""

    waiting: Mapping[str, Sequence[str]] = {}
    """Services that were not deployed yet, with those that they wait for."""

    def show(self, status: Status) -> None:  # type: ignore[explicit-override]  # typing_extensions is slow to load
        """The reasons of failures are left to the command's error message."""
        rows = [
            row._replace(name=f"{row.parent}: {row.name}") if row.parent else row._replace(error="")
            for row in status.rows
        ]
        waiting = {
            name: names for name, names in {**self.waiting, **status.pending}.items() if names
        }
        unsent = waiting.keys() - {row.name for row in status.rows}
        rows += [Row(name, f"waiting for {', '.join(waiting[name])}") for name in sorted(unsent)]
        super().show(status._replace(rows=tuple(rows)))
