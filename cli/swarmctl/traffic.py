"""Changes the swarm's settings for traffic, and follows a switch of its encryption."""

from collections.abc import Callable
from typing import Any, Final

from cli.swarmctl.client import Client, on_unknown_endpoint
from cli.swarmctl.errors import failure
from common.system.stopwatch import Stopwatch

PATH: Final = "/swarmd/traffic"
_POLL_SECONDS: Final = 0.2
_STEPS: Final = {
    (True, "testing"): "Testing WireGuard between all nodes",
    (True, "accepting"): "Accepting encrypted traffic",
    (True, "sending"): "Sending encrypted traffic",
    (True, "encrypted"): "Refusing plain traffic",
    (False, "sending"): "Testing plain VXLAN between all nodes",
    (False, "accepting"): "Sending plain traffic",
}


def update_traffic(
    client: Client,
    say: Callable[[str], None],
    *,
    encrypt: bool | None,
    prefer_nearby: bool | None = None,
) -> None:
    """Returns once every node has confirmed the encryption. The leader limits how long each stage takes."""
    with on_unknown_endpoint("this daemon has no settings for traffic: upgrade all nodes"):
        found: dict[str, Any] = client.post(
            PATH, {"Encrypt": encrypt, "PreferNearby": prefer_nearby}
        )
    if encrypt is None:
        return
    steps, stopwatch = dict(_STEPS), Stopwatch()
    while found["Switching"] and found["Encrypt"] == encrypt:
        if step := steps.pop((encrypt, found["Stage"]), ""):
            say(step)
        stopwatch.sleep(_POLL_SECONDS)
        found = client.get(PATH)
    if found["Encrypt"] != encrypt:
        raise failure(found["Error"] or "another command has taken the change back")
    if found["Awaited"]:
        raise failure(f"the setting has changed, but {'; '.join(found['Awaited'])}")
