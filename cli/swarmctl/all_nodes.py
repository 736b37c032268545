"""``--all-nodes``: lists what is on every node of the swarm."""

from collections.abc import Callable, Mapping, Sequence
from typing import TypeVar

from cli.swarmctl.client import ApiError, Client, current_client
from cli.swarmctl.errors import wrong_usage
from cli.swarmctl.output.formatting import natural

AT_ONCE = 16
"""Requests at the same time."""
Asked = TypeVar("Asked")
Answer = TypeVar("Answer")
NODE_COLUMN: Mapping[str, str] = {"Node": "NODE"}


def ask_nodes(
    ask: Callable[[Client], Answer], *, all_nodes: bool
) -> tuple[list[tuple[str, Answer]], list[tuple[str, ApiError]]]:
    """Asks each node of the swarm, or only the one that the command is about, whose name is "" then.

    Returns the answers by the name of the node, and the errors of nodes that did not answer.
    """
    if not all_nodes:
        return [("", ask(current_client()))], []
    answers: list[tuple[str, Answer]] = []
    failed: list[tuple[str, ApiError]] = []
    for name, _, answer in ask_every_node(ask):
        if isinstance(answer, ApiError):
            failed.append((name, answer))
        else:
            answers.append((name, answer))
    return answers, failed


def ask_every_node(ask: Callable[[Client], Answer]) -> list[tuple[str, str, Answer | ApiError]]:
    """The name and id of each node of the swarm, with its response or error."""
    client = current_client()
    if client.is_on_node:
        raise wrong_usage("--node and --all-nodes are mutually exclusive")
    nodes = sorted(
        (
            (str(node["Description"].get("Hostname", "")), str(node["ID"]))
            for node in client.get("/nodes")
        ),
        key=lambda node: natural(node[0]),
    )

    def ask_one(node: tuple[str, str]) -> tuple[str, str, Answer | ApiError]:
        try:
            return *node, ask(client.on_node(node[1]))
        except ApiError as error:
            return *node, error

    return at_once(ask_one, nodes)


def at_once(ask: Callable[[Asked], Answer], asked: Sequence[Asked]) -> list[Answer]:
    """Calls ``ask`` for each item, for several at the same time; returns the results in order."""
    if len(asked) < 2:  # noqa: PLR2004 - nothing to gain
        return [ask(item) for item in asked]
    from concurrent.futures import ThreadPoolExecutor  # noqa: PLC0415 - slow to load, rarely needed

    with ThreadPoolExecutor(AT_ONCE) as threads:
        return list(threads.map(ask, asked))
