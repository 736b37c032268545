"""Lays a table out: as docker does, or so that each row stays one line of a terminal. Pure."""

from collections.abc import Iterator, Sequence

from cli.swarmctl.output.display import cut, width
from common.text.plain_text import one_line

GAP, GAP_MIN = 3, 2
WIDTH_MIN = 10
"""Of a column with its gap, as docker's."""
CUT_MIN = 6
"""To which a column is cut at most."""
CUT = (
    "COMMENT", "CREATED BY", "DESCRIPTION", "COMMAND", "CMD", "ARGS", "CREATED", "CREATED AT", "UPDATED", "BLOCK I/O",
    "NET I/O", "DESIRED STATE", "PORTS", "MODE", "ENGINE VERSION", "AVAILABILITY", "MANAGER STATUS", "CURRENT STATE",
    "STATUS", "ERROR",
)  # fmt: skip
"""Columns that may be cut on a narrow terminal, the first ones first. Never ids, names and images: one copies them."""

Lines = Sequence[Sequence[str]]


def for_pipe(lines: Lines) -> Iterator[str]:
    """Columns as wide as they need, with the cells as they are; a line may have fewer cells than others."""
    count = max(map(len, lines), default=0)
    full = [[*line, *[""] * (count - len(line))] for line in lines]
    widths = [
        max(WIDTH_MIN, *(len(cell) + GAP for cell in column)) for column in zip(*full, strict=True)
    ]
    for line in full:
        cells = zip(line, widths, strict=True)
        yield "".join(cell.ljust(space) for cell, space in cells).rstrip()


def for_terminal(lines: Lines, columns: int | None) -> Iterator[str]:
    """Each row on one line, whatever is in its cells; ``columns`` is the width to fit, None: any.

    Where even cut columns do not fit, each cell has a line of its own, after its heading.
    """
    count = max(map(len, lines), default=0)
    full = [[*map(one_line, line), *[""] * (count - len(line))] for line in lines]
    widths = [max(map(width, column)) for column in zip(*full, strict=True)]
    natural = [max(WIDTH_MIN, space + GAP) for space in widths]
    if not full or columns is None or sum(natural[:-1]) + widths[-1] <= columns:
        yield from _rows(full, natural)
        return
    kept = [index for index in range(count) if full[0][index] not in CUT or _is_used(full, index)]
    full = [[line[index] for index in kept] for line in full]
    spaces = _fitted(full[0], [widths[index] for index in kept], columns)
    if spaces is None:
        yield from _records(full)
    else:
        cells = [
            [cut(cell, space) for cell, space in zip(line, spaces, strict=True)] for line in full
        ]
        yield from _rows(cells, [space + GAP_MIN for space in spaces])


def _is_used(lines: Lines, index: int) -> bool:
    return any(line[index] for line in lines[1:])


def _fitted(headings: Sequence[str], widths: list[int], columns: int) -> list[int] | None:
    """The widths that fit into so many columns, or None."""
    over = sum(widths) + GAP_MIN * (len(widths) - 1) - columns
    for heading in CUT:
        for index, name in enumerate(headings):
            if name == heading and over > 0:
                less = min(over, max(0, widths[index] - CUT_MIN))
                widths[index] -= less
                over -= less
    return None if over > 0 else widths


def _rows(lines: Lines, spaces: Sequence[int]) -> Iterator[str]:
    for line in lines:
        cells = zip(line, spaces, strict=True)
        yield "".join(cell + " " * (space - width(cell)) for cell, space in cells).rstrip()


def _records(lines: Lines) -> Iterator[str]:
    headings, *rows = lines
    for number, row in enumerate(rows):
        if number:
            yield ""
        yield from (
            f"{heading}: {cell}" for heading, cell in zip(headings, row, strict=True) if cell
        )
