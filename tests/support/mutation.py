"""Decision tables, and mutation testing of the modules that they cover.

A mutant is a function with one small change, generated from its syntax tree. A row kills it by giving another result
or by raising. A survivor needs a new row, or the reason why it is equivalent to the original.

Raft's mutants are written out instead, because each needs its own simulation. A row takes under a millisecond.
"""

import ast
import copy
import inspect
import sys
from collections import defaultdict
from collections.abc import Callable, Container, Iterator, Mapping
from dataclasses import dataclass
from types import CodeType, FunctionType, ModuleType

_COMPARISONS = {
    ast.Lt: (ast.LtE, ast.GtE),
    ast.LtE: (ast.Lt, ast.Gt),
    ast.Gt: (ast.GtE, ast.LtE),
    ast.GtE: (ast.Gt, ast.Lt),
    ast.Eq: (ast.NotEq,),
    ast.NotEq: (ast.Eq,),
    ast.Is: (ast.IsNot,),
    ast.IsNot: (ast.Is,),
    ast.In: (ast.NotIn,),
    ast.NotIn: (ast.In,),
}
_OPERATORS = {
    ast.And: ast.Or,
    ast.Or: ast.And,
    ast.Add: ast.Sub,
    ast.Sub: ast.Add,
    ast.Mult: ast.Div,
    ast.Div: ast.Mult,
    ast.BitOr: ast.BitAnd,
    ast.BitAnd: ast.BitOr,
}
_BUILTINS = {"min": "max", "max": "min", "any": "all", "all": "any"}
_CONDITIONS = ("test", "ifs", "guard")
_TYPES = ("annotation", "returns", "slice")


@dataclass(frozen=True, eq=False)
class Row:
    name: str
    decide: Callable[..., object]
    arguments: tuple
    expected: object

    def __str__(self) -> str:
        return f"{self.decide.__name__}: {self.name}"

    def result(self) -> object:
        return self.decide(*self.arguments)


@dataclass(frozen=True)
class Mutant:
    name: str
    function: FunctionType
    code: CodeType
    lines: range

    def is_killed_by(self, row: Row) -> bool:
        # Replacing the code also reaches the modules that have imported the function by name.
        original, self.function.__code__ = self.function.__code__, self.code
        try:
            return row.result() != row.expected
        except Exception:  # noqa: BLE001 - the row would fail as a test
            return True
        finally:
            self.function.__code__ = original


class Tables:
    """The decision tables of one test file."""

    def __init__(self) -> None:
        self.rows: list[Row] = []

    def add(self, table: Mapping[str, tuple]) -> Callable:
        """Decorates the function that evaluates a table. A row has its arguments, and then the expected result."""

        def register(decide):
            self.rows += (Row(name, decide, row[:-1], row[-1]) for name, row in table.items())
            return decide

        return register

    def survivors(self, module: ModuleType, skipped: Container[str] = ()) -> list[str]:
        """The names of the module's mutants that pass every row, sorted."""
        covering, survivors, last_kill = self._rows_by_line(module), [], defaultdict(int)
        for number, mutant in enumerate(mutants_of(module, skipped), 1):
            rows = dict.fromkeys(row for line in mutant.lines for row in covering[line])
            # The same row often kills neighbouring mutants.
            likeliest = sorted(rows, key=lambda row: -last_kill[row])
            if killer := next(filter(mutant.is_killed_by, likeliest), None):
                last_kill[killer] = number
            else:
                survivors.append(mutant.name)
        return sorted(survivors)

    def _rows_by_line(self, module: ModuleType) -> Mapping[int, list[Row]]:
        covering, previous, namespace = defaultdict(list), sys.gettrace(), vars(module)

        def trace(frame, _event, _argument):
            if frame.f_globals is not namespace:
                return None
            covering[frame.f_lineno].append(row)
            return trace

        sys.settrace(trace)
        try:
            for row in self.rows:
                assert row.result() == row.expected, f"fails without a mutant: {row}"
        finally:
            sys.settrace(previous)
        return covering


def mutants_of(module: ModuleType, skipped: Container[str] = ()) -> Iterator[Mutant]:
    """Those of all its functions and methods, except the skipped ones."""
    for function, tree in _functions(module, ast.parse(inspect.getsource(module))):
        if tree.name in skipped:
            continue
        for description, node in _mutate(tree):
            compiled = compile(ast.Module([tree], []), "<mutant>", "exec")
            (code,) = (
                item for item in compiled.co_consts if getattr(item, "co_name", "") == tree.name
            )
            lines = range(node.lineno, node.end_lineno + 1)
            yield Mutant(f"{tree.name}: {description}", function, code, lines)


def _functions(owner, tree) -> Iterator[tuple[FunctionType, ast.FunctionDef]]:
    for node in tree.body:
        if isinstance(node, ast.ClassDef):
            yield from _functions(getattr(owner, node.name), node)
        elif isinstance(node, ast.FunctionDef):
            member = getattr(owner, node.name)
            yield member.fget if isinstance(member, property) else member, node


def _mutate(parent: ast.AST) -> Iterator[tuple[str, ast.AST]]:
    """Changes the tree in place. Yields the description of each change and the original node, and then undoes it."""
    for field, value in ast.iter_fields(parent):
        is_list = isinstance(value, list)
        for index, node in enumerate(value if is_list else [value]):
            if not isinstance(node, ast.AST) or field in _TYPES:
                continue
            for description, variant in _variants(node, is_condition=field in _CONDITIONS):
                changed = [*value[:index], variant, *value[index + 1 :]] if is_list else variant
                setattr(parent, field, changed)
                yield description or ast.unparse(variant), node
            setattr(parent, field, value)
            yield from _mutate(node)


def _variants(node: ast.AST, *, is_condition: bool) -> Iterator[tuple[str, ast.AST]]:
    """What can replace the node, each with a description unless its source is one."""
    for word, value in (("always", True), ("never", False)) if is_condition else ():
        yield f"{word} {ast.unparse(node)}", ast.copy_location(ast.Constant(value), node)
    if opposite := _OPERATORS.get(type(getattr(node, "op", None))):
        yield "", _with(node, op=opposite())
    match node:
        case ast.Compare(ops=ops):
            for index, operator in enumerate(ops):
                for other in _COMPARISONS[type(operator)]:
                    yield "", _with(node, ops=[*ops[:index], other(), *ops[index + 1 :]])
        case ast.Call(func=ast.Name(id=name) as builtin) if name in _BUILTINS:
            yield "", _with(node, func=_with(builtin, id=_BUILTINS[name]))
    for omitted, rest in _omissions(node):
        yield f"without {ast.unparse(omitted)}", rest


def _omissions(node: ast.AST) -> Iterator[tuple[ast.AST, ast.AST]]:
    """Each operand or item, and the expression without it."""
    match node:
        case ast.BinOp(left=left, right=right) | ast.BoolOp(values=[left, right]):
            yield from ((left, right), (right, left))
        case ast.BoolOp(values=items):
            for item in items:
                yield item, _with(node, values=[other for other in items if other is not item])
        case ast.Tuple(elts=items, ctx=ast.Load()) | ast.Set(elts=items) if items[1:]:
            for item in items:
                yield item, _with(node, elts=[other for other in items if other is not item])


def _with(node: ast.AST, **fields: object) -> ast.AST:
    variant = copy.copy(node)
    vars(variant).update(fields)
    return variant
