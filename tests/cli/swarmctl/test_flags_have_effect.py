"""No flag is accepted and silently ignored: each declared flag is consumed, warns, or is refused.

A flag is consumed if its command's code reads it by name. For the flags of tables, which no code names, the command
runs with and without the flag, and its requests must differ.
"""

import ast
import importlib
import inspect
import textwrap
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from typing import Any

import pytest

from cli.swarmctl.flags.declaration import NODE, Parameter
from tests.cli.swarmctl.conftest import Run
from tests.support.swarmctl_commands import COMMANDS
from tests.support.unix_api import UnixApi

# ------------------------------------------------------------------------------ flags read by name


@cache
def _parsed(function: Callable[..., Any]) -> tuple[ast.FunctionDef, dict[str, Any]]:
    """The syntax tree of a function, and the names that it can use, its own imports included."""
    (tree,) = ast.parse(textwrap.dedent(inspect.getsource(function))).body
    tree.decorator_list = []
    scope = dict(function.__globals__)
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom):
            module = importlib.__import__(node.module, fromlist=[one.name for one in node.names])
            scope |= {one.asname or one.name: getattr(module, one.name) for one in node.names}
    return tree, scope


def _loaded(*nodes: ast.AST) -> set[str]:
    found = (one for node in nodes for one in ast.walk(node))
    return {one.id for one in found if isinstance(one, ast.Name) and isinstance(one.ctx, ast.Load)}


def _resolve(node: ast.expr, scope: dict[str, Any]) -> Any:
    if isinstance(node, ast.Attribute):
        return getattr(_resolve(node.value, scope), node.attr, None)
    return scope.get(node.id) if isinstance(node, ast.Name) else None


def _used_parameters(target: Any) -> set[str]:
    if inspect.isclass(target):
        return set(inspect.get_annotations(target))
    tree, _ = _parsed(target)
    return {one.arg for one in (*tree.args.args, *tree.args.kwonlyargs)} & _loaded(*tree.body)


def _keys(function: Callable[..., Any], holders: set[str], seen: set[Any]) -> Iterator[str]:
    """The keys that a function can look up in the variables ``holders``, itself or in what it passes them to."""
    tree, scope = _parsed(function)
    for node in ast.walk(tree):
        if isinstance(node, ast.Assign) and holders & _loaded(node.value):
            holders |= {one.id for one in node.targets if isinstance(one, ast.Name)}
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value.replace("-", "_")
    for call in ast.walk(tree):
        if not isinstance(call, ast.Call) or not holders & _loaded(*call.args, *call.keywords):
            continue
        for target in (_resolve(node, scope) for node in (call.func, *call.args)):
            is_code = inspect.isfunction(target) or inspect.isclass(target)
            if not is_code or not target.__module__.startswith("cli."):
                continue
            if any(one.arg is None for one in call.keywords):
                yield from _used_parameters(target)
            if inspect.isfunction(target) and target not in seen:
                seen.add(target)
                yield from _keys(target, set(inspect.signature(target).parameters), seen)


def names_read(function: Callable[..., Any]) -> set[str]:
    """The parameters that a command's function uses, and the keys that are looked up in its ``**`` parameter."""
    tree, _ = _parsed(function)
    named, rest = set(inspect.signature(function).parameters), tree.args.kwarg
    keys = set(_keys(function, {rest.arg}, set())) if rest else set()
    return _used_parameters(function) | (keys - named)


def test_the_check_finds_flags_that_nothing_reads() -> None:
    def function(used: str, dropped: str, **more: str) -> str:
        del dropped
        return used + more["looked_up"]

    assert names_read(function) == {"used", "looked_up"}


# ------------------------------------------------------------------------ flags that change a request

ARGUMENTS = {
    "build": ["."],
    "builder prune": ["--force"],
    "service create": ["-d", "--no-resolve-image"],
}
"""What a command needs besides a name for each argument."""
VALUES = ("7", "7s", "a=1", "1", "/dev/a:10", "target=/a", "a:10.0.0.1", "always", "spread=a")
"""One of these is valid for each flag of a table."""


@pytest.fixture
def daemon(api: UnixApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> UnixApi:
    """Answers the reads that precede a write; the write itself is recorded, and fails."""
    (context := tmp_path / "context").mkdir()
    (context / "Dockerfile").write_text("FROM scratch\n")
    monkeypatch.chdir(context)
    spec = {
        "Name": "x",
        "Mode": {"Replicated": {}},
        "TaskTemplate": {"ContainerSpec": {"Image": "x"}},
    }
    api.answer("GET /services/x", {"ID": "x", "Version": {"Index": 1}, "Spec": spec})
    api.answer("GET /swarm", {"Version": {"Index": 1}, "Spec": {}})
    api.answer("GET /containers/x/json", {"Config": {}})
    return api


def _changes_requests(name: str, flags: list[Parameter], api: UnixApi, run: Run) -> Iterator[bool]:
    names = ["x" for one in COMMANDS[name].parameters if one.required]
    more = ARGUMENTS.get(name, ARGUMENTS.get(name.rpartition(" ")[2], []))

    def requests(*words: str) -> list[tuple[str, bytes]]:
        api.requests.clear()
        code, _, _ = run(*name.split(), *words, *more, *(() if "." in more else names))
        return [] if code == 2 else [(one.target, one.body) for one in api.requests]

    plain = requests()
    for flag in flags:
        values = flag.choices or (VALUES if flag.metavar else ("true",))
        yield any(requests(f"{flag.label}={value}") not in ([], plain) for value in values)


WITH_FLAGS = [name for name, command in COMMANDS.items() if command.parameters]


def test_every_flag_is_consumed_by_its_command(daemon: UnixApi, run: Run) -> None:
    ignored = []
    for name in WITH_FLAGS:
        command = COMMANDS[name]
        read = names_read(command.function)
        passed = [one for one in command.parameters if not (one.action or one.refusal)]
        if unread := [one for one in passed if one.name not in read]:
            changes = _changes_requests(name, unread, daemon, run)
            ignored += [
                f"{name} {one.label}"
                for one, has_effect in zip(unread, changes, strict=True)
                if not has_effect
            ]
    assert ignored == []


# --------------------------------------------------------------------- flags that warn or are refused


def test_a_flag_that_its_command_does_not_receive_warns(capsys: pytest.CaptureFixture[str]) -> None:
    """Either it warns, or it asks for what always happens and turning it off warns."""
    flags = {one for name in WITH_FLAGS if name for one in COMMANDS[name].parameters if one.action}
    for flag in flags - {NODE}:
        for value in (True, False):
            flag.action(value)
        assert capsys.readouterr().err.startswith(f"WARNING: {flag.label}")


def test_an_unsupported_flag_is_refused_before_any_request(api: UnixApi, run: Run) -> None:
    for name, command in COMMANDS.items():
        for flag in (one for one in command.parameters if one.refusal):
            code, _, error = run(*name.split(), flag.label, "x")
            assert (code, error.splitlines()[-1]) == (
                command.usage_exit_code,
                f"Error: {flag.refusal}",
            )
    assert api.requests == []


COMBINATIONS = {
    "service scale -d --wait-timeout 5 x=1": "--wait-timeout has no effect with --detach",
    "service update --rollback --with-registry-auth x": "--with-registry-auth has no effect with --rollback",
    "service inspect --pretty -f json x": "--pretty has no effect with --format",
    "service logs --raw --details y": "--details has no effect with --raw",
    "system df -v --all-nodes": "--verbose has no effect with --all-nodes",
    "images -a --swarm": "--all has no effect with --swarm",
    "ps -q --format json": "--quiet has no effect with --format",
    "ps -l -n 2": "--last has no effect with --latest",
    "build --compress .": "--compress has no effect",
}


@pytest.mark.parametrize(("line", "warning"), COMBINATIONS.items(), ids=COMBINATIONS)
def test_warns_about_a_flag_without_effect(
    daemon: UnixApi, run: Run, line: str, warning: str
) -> None:
    assert run(*line.split())[2].startswith(f"WARNING: {warning}\n")
