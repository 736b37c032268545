"""Parses the CSV of HAProxy's ``show stat``. Pure."""

from collections.abc import Container, Iterator, Sequence


def read_columns(
    answer: str, columns: Sequence[str], backends: Container[str] | None = None
) -> Iterator[tuple[str, str, list[int]]]:
    """The backend, the server and these columns of each row, in the answers to one or more commands.

    Raises:
        ValueError: the answer has another format.
    """
    head, *lines = answer.strip().splitlines()
    places = [*map(head.split(",").index, columns)]
    last = max(places)
    for line in lines:
        if line and line != head and (backends is None or line.partition(",")[0] in backends):
            fields = line.split(",", last + 1)
            if len(fields) <= last:
                raise ValueError("a row is incomplete")
            yield fields[0], fields[1], [int(fields[place] or 0) for place in places]
