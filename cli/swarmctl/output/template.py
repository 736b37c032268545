"""Go templates for ``--format``: the subset of text/template that docker's users need.

Text with actions ``{{.Field.Sub}}``, pipelines (``{{json .Spec | upper}}``), methods (``{{.Label "key"}}``), variables,
``{{range}}``, ``{{if}}`` and ``{{with}}`` with ``{{else}}`` and ``{{end}}``, comments, and ``-`` for trimming space.
"""

import functools
import re
from collections import ChainMap, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

from cli.swarmctl.output.display import echo
from cli.swarmctl.output.template_functions import FUNCTIONS, MISSING_TEXT, is_nil, text_of

_ACTION: Final = re.compile(
    r'\{\{(- )?\s*(/\*.*?\*/|(?:"(?:[^"\\]|\\.)*"|`[^`]*`|[^"`])*?)\s*( -)?\}\}', re.DOTALL
)
_TOKEN: Final = re.compile(
    r'(?P<string>"(?:[^"\\]|\\.)*"|`[^`]*`)'
    r"|(?P<character>'(?:[^'\\]|\\.)+')"
    r"|(?P<number>[+-]?\d[\w.]*)"
    r"|(?P<variable>\$\w*)"
    r"|(?P<field>\.(?:[^\W\d]\w*)?)"
    r"|(?P<name>[^\W\d]\w*)"
    r"|(?P<mark>:=|[=|(),])"
    r"|(?P<blank>\s+)"
)
_CONSTANTS: Final = {"true": True, "false": False, "nil": None}
_TEMPLATES_KEPT: Final = 16
"""Of which the parsed form is kept: a list renders the same one for each row."""


class TemplateError(ValueError):
    """The template cannot be read or does not fit the data."""


class _Scope(NamedTuple):
    dot: object
    variables: ChainMap[str, Any]


_Evaluate = Callable[[_Scope], Any]


class _Action(NamedTuple):
    keyword: str
    """``range``, ``if`` or ``with``; empty: it is shown, or sets a variable."""
    names: tuple[str, ...]
    """The variables that it sets."""
    is_new: bool
    """Whether they are made (``:=``), or were there before (``=``)."""
    value: _Evaluate
    body: "list[_Node]"
    other: "list[_Node]"
    """What follows ``{{else}}``."""


_Node = str | _Action


def render(template: str, data: object) -> str:
    """The template's text for one value.

    Raises:
        TemplateError: it cannot be read, or names a field that is not there.
    """
    return "".join(_write(_parse(template), _Scope(data, ChainMap({"$": data}))))


# ------------------------------------------------------------------------------- texts and actions


def _pieces(template: str) -> Iterator[tuple[bool, str]]:
    """Texts and actions in turn: whether it is an action, and what it says."""
    at, is_trimmed = 0, False
    for match in _ACTION.finditer(template):
        trim_left, action, trim_right = match.groups()
        before = template[at : match.start()]
        before = before.lstrip() if is_trimmed else before
        yield False, before.rstrip() if trim_left else before
        if not action.startswith("/*"):
            yield True, action
        at, is_trimmed = match.end(), bool(trim_right)
    rest = template[at:]
    if "{{" in rest:
        raise TemplateError(f"template parsing error: unclosed action in {template!r}")
    yield False, rest.lstrip() if is_trimmed else rest


@functools.lru_cache(_TEMPLATES_KEPT)
def _parse(template: str) -> list[_Node]:
    tree = _Tree()
    for is_action, text in _pieces(template):
        if is_action:
            tree.act(text)
        elif text:
            tree.into.append(text)
    return tree.whole()


class _Tree:
    """Texts and actions, those of a block within it."""

    def __init__(self) -> None:
        self.into: list[_Node] = []
        """Where the next one goes."""
        self._root = self.into
        self._open: list[tuple[_Action, list[_Node], bool]] = []
        """Each open block, what it stands in, and whether it is an ``else if``, which has no end of its own."""

    def act(self, text: str) -> None:
        """Takes the next action."""
        word, rest = _first_word(text)
        if word in ("range", "if", "with"):
            self._begin(word, rest)
        elif word not in ("else", "end"):
            self.into.append(_Expression(text).action(""))
        elif not self._open:
            raise TemplateError(f"template parsing error: unexpected {{{{{word}}}}}")
        elif word == "else":
            self._otherwise(rest)
        else:
            is_chained = True
            while is_chained:
                _, self.into, is_chained = self._open.pop()

    def _begin(self, keyword: str, condition: str, *, is_chained: bool = False) -> None:
        block = _Expression(condition).action(keyword)
        self.into.append(block)
        self._open.append((block, self.into, is_chained))
        self.into = block.body

    def _otherwise(self, rest: str) -> None:
        self.into = self._open[-1][0].other
        if rest:
            keyword, condition = _first_word(rest)
            if keyword not in ("if", "with"):
                raise TemplateError(f"template parsing error: unexpected {keyword!r} after else")
            self._begin(keyword, condition, is_chained=True)

    def whole(self) -> list[_Node]:
        """All of it, once every block has ended."""
        if self._open:
            keyword = self._open[-1][0].keyword
            raise TemplateError(f"template parsing error: {{{{{keyword}}}}} without {{{{end}}}}")
        return self._root


def _first_word(text: str) -> tuple[str, str]:
    word, *rest = text.split(maxsplit=1) or [""]
    return word, "".join(rest)


# ------------------------------------------------------------------------------------- expressions


class _Token(NamedTuple):
    kind: str
    text: str
    is_joined: bool
    """Whether it follows the former one without a blank."""


def _tokens(expression: str) -> Iterator[_Token]:
    at, is_joined = 0, False
    while at < len(expression):
        match = _TOKEN.match(expression, at)
        if match is None:
            raise TemplateError(f"template parsing error: unexpected {expression[at]!r}")
        if match.lastgroup != "blank":
            yield _Token(str(match.lastgroup), match[0], is_joined)
        at, is_joined = match.end(), match.lastgroup != "blank"


class _Expression:
    """Reads what stands in one action."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._rest = deque(_tokens(text))

    def action(self, keyword: str) -> _Action:
        names, is_new = self._assigned()
        value = self._pipeline()
        if self._rest:
            raise self._unexpected(self._rest[0].text)
        return _Action(keyword, names, is_new, value, [], [])

    def _unexpected(self, text: str) -> TemplateError:
        return TemplateError(f"template parsing error: unexpected {text!r} in {self._text!r}")

    def _assigned(self) -> tuple[tuple[str, ...], bool]:
        """``$name :=`` or ``$key, $value :=`` at the beginning; no names where there is none."""
        marks = [token.text for token in self._rest if token.kind == "mark"]
        if not self._rest or self._rest[0].kind != "variable" or not marks:
            return (), False
        if marks[0] not in (":=", "=") and marks[:2] not in ([",", ":="], [",", "="]):
            return (), False
        names = []
        while True:
            name, mark = self._rest.popleft(), self._rest.popleft()
            if name.kind != "variable" or mark.kind != "mark":
                raise self._unexpected(mark.text)
            names.append(name.text)
            if mark.text != ",":
                return tuple(names), mark.text == ":="

    def _pipeline(self) -> _Evaluate:
        stages = [self._command()]
        while self._rest and self._rest[0].text == "|":
            self._rest.popleft()
            stages.append(self._command())

        def evaluate(scope: _Scope) -> Any:  # noqa: ANN401 - what the data holds
            given: tuple[Any, ...] = ()
            for stage in stages:
                given = (stage(scope, given),)
            return given[0]

        return evaluate

    def _command(self) -> Callable[[_Scope, tuple[Any, ...]], Any]:
        """An operand, or a function or method with its arguments; the former stage's value is the last one."""
        name = self._rest[0].text if self._rest else ""
        first, arguments = self._operand(), []
        while self._rest and self._rest[0].text not in ("|", ")"):
            arguments.append(self._operand())

        def evaluate(scope: _Scope, piped: tuple[Any, ...]) -> Any:  # noqa: ANN401
            given = (*(_called("", argument(scope)) for argument in arguments), *piped)
            return _called(name, first(scope), *given)

        return evaluate

    def _operand(self) -> _Evaluate:
        term = self._term()
        path = []
        while self._rest and self._rest[0].kind == "field" and self._rest[0].is_joined:
            path.append(self._rest.popleft().text[1:])
        return (lambda scope: _field(term(scope), path)) if path else term

    def _term(self) -> _Evaluate:
        if not self._rest:
            raise TemplateError("template parsing error: missing value for command")
        kind, text, _ = self._rest.popleft()
        if kind == "variable":
            return lambda scope: _variable(scope, text)
        if kind == "field":
            return lambda scope: _field(scope.dot, [text[1:]])
        if text == "(":
            inner = self._pipeline()
            if not self._rest or self._rest.popleft().text != ")":
                raise TemplateError(
                    f"template parsing error: unbalanced parentheses in {self._text!r}"
                )
            return inner
        if kind == "mark":
            raise self._unexpected(text)
        value = _literal(kind, text)
        return lambda _scope: value


def _literal(kind: str, text: str) -> Any:  # noqa: ANN401 - a function, or any constant
    try:
        if kind == "number":
            return float(text) if "." in text else int(text, 0)
        if kind != "name":
            inner = text[1:-1]
            if text[0] != "`":  # Python's escapes are Go's; characters beyond Latin-1 pass as such
                inner = inner.encode("latin-1", "backslashreplace").decode("unicode_escape")
            return ord(inner) if kind == "character" else inner
    except (ValueError, TypeError):
        raise TemplateError(f"template parsing error: invalid constant {text}") from None
    if text not in _CONSTANTS and text not in FUNCTIONS:
        raise TemplateError(f'template parsing error: function "{text}" not defined')
    return _CONSTANTS[text] if text in _CONSTANTS else FUNCTIONS[text]


# ----------------------------------------------------------------------------------------- writing


def _write(nodes: Sequence[_Node], scope: _Scope) -> Iterator[str]:
    for node in nodes:
        if isinstance(node, str):
            yield node
            continue
        value = node.value(scope)
        if not node.keyword:
            _set(scope, node, value)
            if not node.names:
                if value is MISSING_TEXT:
                    _warn_of_missing_key()
                yield text_of(value)
        elif not value:
            yield from _write(node.other, _inner(scope, scope.dot))
        elif node.keyword == "range":
            for key, item in _items(value):
                inner = _inner(scope, item)
                _set(inner, node, *((item,) if len(node.names) == 1 else (key, item)))
                yield from _write(node.body, inner)
        else:
            inner = _inner(scope, value if node.keyword == "with" else scope.dot)
            _set(inner, node, value)
            yield from _write(node.body, inner)


@functools.cache
def _warn_of_missing_key() -> None:
    """Once for each command. No output suits the scripts of both 0.2.0 and 0.3.0."""
    echo(
        "WARNING: index of a missing key prints <no value>; for an empty string, as in swarmctl 0.3.0, "
        'use {{or (index MAP "KEY") ""}}',
        err=True,
    )


def _items(value: Any) -> Iterable[tuple[Any, Any]]:  # noqa: ANN401
    if isinstance(value, Mapping):
        return sorted(value.items())
    if not isinstance(value, (list, tuple)):
        raise TemplateError(f"template: range can't iterate over {text_of(value)}")
    return enumerate(value)


def _inner(scope: _Scope, dot: object) -> _Scope:
    return _Scope(dot, scope.variables.new_child())


def _set(scope: _Scope, node: _Action, *values: Any) -> None:  # noqa: ANN401
    for name, value in zip(node.names, values, strict=False):
        if node.is_new:
            scope.variables[name] = value
            continue
        _variable(scope, name)
        next(known for known in scope.variables.maps if name in known)[name] = value


def _variable(scope: _Scope, name: str) -> Any:  # noqa: ANN401
    if name not in scope.variables:
        raise TemplateError(f'template parsing error: undefined variable "{name}"')
    return scope.variables[name]


def _called(name: str, value: Any, *arguments: Any) -> Any:  # noqa: ANN401
    """What a function or method gives; any other value is itself, and takes no arguments."""
    if not callable(value):
        if arguments:
            raise TemplateError(f"template: can't give argument to non-function {name}")
        return value
    try:
        return value(*arguments)
    except (TypeError, IndexError, KeyError, ValueError) as error:
        raise TemplateError(f"template: error calling {name}: {error}") from None


def _field(value: object, path: Sequence[str]) -> Any:  # noqa: ANN401
    for name in filter(None, path):
        if is_nil(value):
            return None
        if not isinstance(value, Mapping):
            raise TemplateError(f"template: can't evaluate field {name} in {type(value).__name__}")
        if name not in value and value.get("__strict__"):
            raise TemplateError(
                f"template: can't evaluate field {name}: use one of {', '.join(k for k in value if k[0] != '_')}"
            )
        value = value.get(name)
    return value
