"""The YAML reader: a tree of texts in which everything knows its line.

Scalars stay texts until the schema says what they are, so YAML 1.1 cannot turn ``22:22`` into a number in base 60 or
``no`` into false. Anchors, aliases and ``<<`` are resolved here; the tags ``!reset`` and ``!override`` become paths
that a merge clears in the files before.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final

import yaml
from typing_extensions import override

from cli.swarmctl.compose.budget import Budget
from cli.swarmctl.compose.encoding import text_of
from cli.swarmctl.compose.faults import Fault, FaultyFileError, Place, key_text, within_budget

DOCUMENT_BYTES_MAX: Final = 4 * 1024 * 1024
VALUES_MAX: Final = 50_000
"""Values of one file once its aliases are followed: a few lines of nested aliases could fill the memory."""
DEPTH_MAX: Final = 64
_SLOW_PARSER_CHARACTERS_MAX: Final = 512 * 1024
_PLACEHOLDER: Final = re.compile(r"^[^'#]*\{\{")
"""One that is not in single quotes or a comment."""
_QUOTE_PLACEHOLDER: Final = (
    """put a value with a placeholder in single quotes, such as '{{secret "db"}}'"""
)
_NULL_TAG: Final = "tag:yaml.org,2002:null"
_NO_CHARACTER: Final = re.compile("[\0\ud800-\udfff]")
_MERGE_KEY: Final = "<<"
_YAML_TAGS: Final = "tag:yaml.org,2002:"
_TOO_MANY: Final = (
    f"too many values: the limit per file is {VALUES_MAX}, counting each use of an alias"
)
_TOO_DEEP: Final = f"values are nested more than {DEPTH_MAX} deep, or an alias refers to itself"

Way = tuple[str | int, ...]
"""The keys and positions that lead to a value."""


class Scalar(str):
    """A text with its place; ``is_plain``: it stood without quotes, so it may mean a number or a boolean."""

    __slots__ = ("is_plain", "place")
    place: Place
    is_plain: bool

    @classmethod
    def of(cls, text: str, place: Place, *, is_plain: bool = False) -> "Scalar":
        """A text with these properties."""
        made = cls(text)
        made.place, made.is_plain = place, is_plain
        return made


class Table(dict[str, Any]):
    """A mapping; ``places`` has the line of each key."""

    __slots__ = ("place", "places")

    def __init__(self, place: Place) -> None:
        super().__init__()
        self.place = place
        self.places: dict[str, Place] = {}


class Items(list[Any]):
    """A sequence; ``places`` has the line of each item."""

    __slots__ = ("place", "places")

    def __init__(self, place: Place) -> None:
        super().__init__()
        self.place = place
        self.places: list[Place] = []


Value = Scalar | Table | Items | None


@dataclass(slots=True)
class Document:
    """One YAML document."""

    root: Value
    place: Place
    cleared: list[Way] = field(default_factory=list)
    """What ``!reset`` and ``!override`` take away from the files before this one."""


def read_documents(content: bytes, file: str, budget: Budget) -> list[Document]:
    """The documents of a file.

    Raises:
        FaultyFileError: it is no YAML, or larger than its bounds.
    """
    if len(content) > DOCUMENT_BYTES_MAX:
        raise _error(Place(file), f"file is larger than {DOCUMENT_BYTES_MAX} bytes")
    text = text_of(content, file)
    try:
        with within_budget(Place(file)):
            budget.spend(characters=len(content))
            reader = _Reader(file, budget)
            return [reader.document(node) for node in _nodes(text, file)]
    except yaml.MarkedYAMLError as error:
        mark = error.problem_mark or error.context_mark
        place = Place(file, mark.line + 1 if mark else 0)
        hint = _hint(text, place.line)
        raise _error(place, str(error.problem or error.context), hint=hint) from None
    except (yaml.YAMLError, ValueError) as error:  # the latter: an escape that is no character
        raise _error(Place(file), str(error).partition("\n")[0]) from None


def _nodes(text: str, file: str) -> list[yaml.Node]:
    """The root of each document: by libyaml, which is many times faster, where it is there and takes the text."""
    if yaml.__with_libyaml__:
        try:
            return _roots(yaml.CSafeLoader, text, file)
        except yaml.YAMLError:
            if len(text) > _SLOW_PARSER_CHARACTERS_MAX:
                raise
    return _roots(_Loader, text, file)


def _roots(loader: Any, text: str, file: str) -> list[yaml.Node]:  # noqa: ANN401 - two unrelated classes
    """Measures the text before it builds a tree, which takes much memory, and in libyaml recurses without a limit."""
    count = depth = 0
    for event in yaml.parse(text, loader):
        count += isinstance(event, yaml.NodeEvent)
        depth += isinstance(event, yaml.CollectionStartEvent)
        depth -= isinstance(event, yaml.CollectionEndEvent)
        if count > 2 * VALUES_MAX or depth > DEPTH_MAX + 1:  # keys are nodes, too
            place = Place(file, event.start_mark.line + 1 if event.start_mark else 0)
            raise _error(place, _TOO_DEEP if depth > DEPTH_MAX else _TOO_MANY)
    return list(yaml.compose_all(text, loader))


def _hint(text: str, line: int) -> str:
    """What is probably wrong where the text is no YAML: what came along when it was copied."""
    near = text.split("\n")[max(0, line - 2) : line]
    if any("```" in one for one in near):
        return "remove the lines with ```"
    if any("\N{NO-BREAK SPACE}" in one for one in near):
        return "replace the non-breaking space with a regular space"
    if any(_PLACEHOLDER.search(one) for one in near[-1:]):
        return _QUOTE_PLACEHOLDER
    if any(re.search(r"[:,\[-]\s*\*\.", one) for one in near[-1:]):
        return 'put a value that begins with * in quotes, as in "*.example.com:8000"'
    return ""


def _error(place: Place, message: str, way: Way = (), hint: str = "") -> FaultyFileError:
    return FaultyFileError([Fault(place, key_text(way), message, hint)])


class _Loader(yaml.SafeLoader):
    """PyYAML's, but tabs may stand between the words of a line, as YAML allows."""

    @override
    def scan_to_next_token(self) -> None:
        super().scan_to_next_token()
        while self.peek() == "\t":
            if not self._line_has_words() and not self._is_rest_blank():
                raise yaml.scanner.ScannerError(
                    None, None, "indented with a tab: YAML requires spaces", self.get_mark()
                )
            while self.peek() in "\t ":
                self.forward()
            super().scan_to_next_token()

    def _line_has_words(self) -> bool:
        """Whether anything but blanks stands before this on its line."""
        before = range(self.pointer - 1, self.pointer - self.column - 1, -1)
        return any(self.buffer[position] not in " \t" for position in before)

    def _is_rest_blank(self) -> bool:
        length = 0
        while self.peek(length) in "\t ":
            length += 1
        return self.peek(length) in "#\r\n\0"


class _Reader:
    """Turns the nodes of one file into values."""

    def __init__(self, file: str, budget: Budget) -> None:
        self._file, self._budget, self._count, self._merges = file, budget, 0, 0
        self._cleared: list[Way] = []

    def document(self, node: yaml.Node) -> Document:
        self._cleared = []
        return Document(self._value(node, ()), self._place(node), self._cleared)

    def _place(self, node: yaml.Node) -> Place:
        return Place(self._file, node.start_mark.line + 1)

    def _value(self, node: yaml.Node, way: Way) -> Value:
        self._count += 1
        if self._count > VALUES_MAX:
            raise _error(self._place(node), _TOO_MANY, way)
        if len(way) + self._merges > DEPTH_MAX:
            raise _error(self._place(node), _TOO_DEEP, way)
        self._budget.spend(1, len(node.value) if isinstance(node, yaml.ScalarNode) else 0)
        if node.tag in ("!reset", "!override"):
            self._cleared.append(way)
            if node.tag == "!reset":
                return None
        elif not node.tag.startswith(_YAML_TAGS):
            raise _error(
                self._place(node), f"unknown tag {node.tag}", way, "use !reset or !override"
            )
        match node:
            case yaml.ScalarNode():
                return self._scalar(node)
            case yaml.SequenceNode():
                return self._items(node, way)
            case yaml.MappingNode():
                return self._table(node, way)
            case _:
                pass
        raise _error(self._place(node), "invalid value", way)

    def _scalar(self, node: yaml.ScalarNode) -> Value:
        if node.tag == _NULL_TAG:
            return None
        if _NO_CHARACTER.search(node.value):
            raise _error(
                self._place(node), "escape sequence is NUL or not a valid Unicode character"
            )
        return Scalar.of(node.value, self._place(node), is_plain=not node.style)

    def _items(self, node: yaml.SequenceNode, way: Way) -> Items:
        items = Items(self._place(node))
        for position, item in enumerate(node.value):
            value = self._value(item, (*way, position))
            if value is None and item.tag == "!reset":
                continue
            items.append(value)
            items.places.append(self._place(item))
        return items

    def _table(self, node: yaml.MappingNode, way: Way) -> Table:
        table = Table(self._place(node))
        merged: list[Table] = []
        for key_node, value_node in node.value:
            place = self._place(key_node)
            if not isinstance(key_node, yaml.ScalarNode):
                if node.flow_style and isinstance(key_node, yaml.MappingNode):
                    raise _error(
                        place, "YAML reads an unquoted {{ as a mapping", way, _QUOTE_PLACEHOLDER
                    )
                raise _error(place, "keys must be strings", way)
            key = str(key_node.value)
            self._budget.spend(characters=len(key))
            if key == _MERGE_KEY and not key_node.style:
                merged += self._merged(value_node, way)
                continue
            if key in table.places:
                line = table.places[key].line
                raise _error(place, f"duplicate key {key}", way, f"see line {line}")
            table.places[key] = place
            value = self._value(value_node, (*way, key))
            if value is not None or value_node.tag != "!reset":
                table[key] = value
        for other in merged:
            for key, value in other.items():
                if key not in table.places:
                    table[key], table.places[key] = value, other.places[key]
        return table

    def _merged(self, node: yaml.Node, way: Way) -> Iterator[Table]:
        """The mappings that ``<<`` names; the first one that has a key counts."""
        for one in node.value if isinstance(node, yaml.SequenceNode) else [node]:
            self._merges += 1
            value = self._value(one, way)
            self._merges -= 1
            if not isinstance(value, Table):
                raise _error(self._place(node), "<< requires a mapping or a list of mappings", way)
            yield value
