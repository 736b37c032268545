"""swarmctl stack promote."""

from cli.swarmctl.client import current_client, on_unknown_endpoint
from cli.swarmctl.compose.release import Release
from cli.swarmctl.errors import failure
from cli.swarmctl.failover import Failover
from cli.swarmctl.flags.declaration import argument, command
from cli.swarmctl.flags.shared_flags import WAITING
from cli.swarmctl.follow import Operation, follow
from cli.swarmctl.output.status_screen import StatusScreen
from common.operation import OperationState
from common.system.stopwatch import Stopwatch


@command(argument("stack"), *WAITING)
def promote(stack: str, *, detach: bool, quiet: bool, wait_seconds: float) -> None:
    """Promote the canaries of all services of a stack."""
    client, screen, stopwatch = current_client(), StatusScreen(is_quiet=quiet), Stopwatch()
    with on_unknown_endpoint("this manager does not support stack promote: upgrade swarmd"):
        answer = Failover(stopwatch).call(lambda: client.post(f"/swarmd/stacks/{stack}/promote"))
    operations = []
    for service in answer["Services"]:
        screen.say(f"Promoting service {service['Name']}")
        operations.append(("rollout", service["ID"], {"revision": str(service["Revision"])}))
    if answer["ReleaseID"]:
        operations = [("release", answer["ReleaseID"], {})]
    background, begun = "The promotion continues in the background.", stopwatch.read()
    for kind, name, parameters in () if detach else operations:
        left = wait_seconds and max(begun + wait_seconds - stopwatch.read(), 0.001)
        query = {**parameters, "deadline": str(int(not wait_seconds))}
        status = follow(
            client, Operation(kind, name, query, background), screen, timeout_seconds=left
        )
        if status.state is OperationState.PAUSED and not status.reason:
            screen.warn([f"more canaries are ready: run `swarmctl stack promote {stack}` again"])
        elif status.state is not OperationState.SUCCEEDED:
            reason = status.reason or f"not converged after {wait_seconds:g} seconds"
            if kind == "release" and status.state is OperationState.FAILED:
                release = Release(client, Failover(stopwatch), {"ID": name, "Outcome": "pending"})
                release.give_up(reason, has_failed=True)
            raise failure(f"the promotion of stack {stack} did not converge: {reason}")
