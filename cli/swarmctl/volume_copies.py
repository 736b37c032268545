"""The managers' record of which node has which volume."""

from typing import Any, Final

from cli.swarmctl.client import ApiError, Client

NOT_FOUND: Final = 404


def volume_copies(client: Client, **query: str) -> list[dict[str, Any]]:
    """One item per volume and node; none from a manager of release 0.1.0, which keeps no record."""
    return volume_records(client, **query)["Volumes"]


def volume_records(client: Client, **query: str) -> dict[str, list[dict[str, Any]]]:
    """The copies as "Volumes", and "Standbys" if there are any."""
    try:
        records: dict[str, list[dict[str, Any]]] = client.get("/swarmd/volumes", **query)
    except ApiError as error:
        if error.status != NOT_FOUND:
            raise
        return {"Volumes": []}
    return records
