"""Shows the managers' answer to whether a protected stack would survive the loss of a host."""

from collections.abc import Iterable, Mapping
from typing import Any

from cli.swarmctl.output.display import echo
from common.text.spans import exact_span

Json = Mapping[str, Any]


def survival_cell(answer: Json | None) -> str:
    """For a table. A manager of release 0.4.0 has no answer."""
    if answer is None:
        return "unknown"
    loss = answer.get("PauseLossSeconds", answer.get("LossSeconds"))
    result: str = answer["Result"]
    return f"{result}, loses up to {exact_span(loss)}" if loss and result != "partly" else result


def show_survival(answers: Iterable[Json], *, with_notes: bool = True) -> None:
    """On stderr, because scripts read the output of these commands."""
    for answer in answers:
        lines = [f"Stack {answer['Stack']} {answer['Text']}."]
        lines += (
            f"NOTE: stack {answer['Stack']}: {note}" for note in answer["Notes"] if with_notes
        )
        for line in lines:  # a node's name or error must not pass for a line of its own
            echo(" ".join(line.splitlines()), err=True)
