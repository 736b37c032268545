"""Prints the unit test files that a change can affect: the nearest ones that fit in a time budget.

The dependency graph comes from regular expressions. An import analyser would miss modules named in strings, imports of
deleted modules and data files, and parsing every file takes too long. A false match only selects one more test.
"""

import argparse
import json
import re
import shlex
import subprocess
import sys
from collections import defaultdict, deque
from collections.abc import Collection, Iterable, Iterator, Mapping
from pathlib import Path, PurePosixPath
from posixpath import basename, dirname
from typing import Final

BUDGET_SECONDS: Final = 150.0
"""The sum over all test files: about 100 seconds on two cores, with pytest's start."""
DURATIONS: Final = ".pytest_cache/v/swarmd/durations"
"""Seconds per test file, written by tests/conftest.py."""
COLLECTION_SECONDS: Final = 0.05
UNKNOWN_SECONDS: Final = 0.35
UNKNOWN_SIMULATION_SECONDS: Final = 3.0

_FROM_IMPORT: Final = re.compile(r"from ([\w.]+) import (\([^)]*\)|.*)")
_IMPORT: Final = re.compile(r"import ([\w.]+)")
_QUOTED_NAME: Final = re.compile(r'"\.?([a-z_][\w.]*)[":]')
_GLOB: Final = re.compile(r'glob\("([^"]+)"')
_WORD: Final = re.compile(r"\w+")


class GitError(Exception):
    """A git command failed."""


def _git(root: Path, *arguments: str) -> list[str]:
    done = subprocess.run(
        ["git", *arguments], cwd=root, capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise GitError(done.stderr.strip())
    return [name for name in done.stdout.strip("\n").split("\0") if name]


def _changed_since(root: Path, base: str) -> set[str]:
    return {
        *_git(root, "diff", "-z", "--name-only", "--no-renames", base, "--"),
        *_git(root, "ls-files", "-z", "--others", "--exclude-standard"),
    }


def _merge_base(root: Path) -> str:
    for branch in ("@{upstream}", "main", "origin/main"):
        try:
            return _git(root, "merge-base", "HEAD", branch)[0]
        except GitError:  # this clone has no such branch
            continue
    return "HEAD"


def find_change(root: Path, base: str | None) -> tuple[set[str], str]:
    """The changed paths, deleted and untracked ones included, and what they were compared with."""
    since = base or _merge_base(root)[:8]
    changed = _changed_since(root, since)
    if changed or base:
        return changed, f"since {since}"
    options = ("-z", "--name-only", "--no-renames", "--format=", "-m", "--first-parent")
    return set(_git(root, "log", "-1", *options)), "in the last commit"


def read_code(root: Path) -> dict[str, str]:
    """The text of every Python file and shell script, by path."""
    paths = _git(root, "ls-files", "-z", "--cached", "--others", "--exclude-standard")
    return {
        path: (root / path).read_text(encoding="utf-8", errors="replace")
        for path in paths
        if path.endswith((".py", ".sh")) and (root / path).is_file()
    }


def is_test(path: str) -> bool:
    """Whether pytest collects the file as unit tests."""
    return path.startswith("tests/") and basename(path).startswith("test_") and path.endswith(".py")


def _directories(path: str) -> Iterator[str]:
    """The directories above a path, innermost first, without the root."""
    while path := dirname(path):
        yield path


def _module_names(path: str, text: str) -> set[str]:
    """Names that may be modules: imports, and strings, also relative to the file's package (lazy imports)."""
    quoted = set(_QUOTED_NAME.findall(text))
    package = dirname(path).replace("/", ".")
    names = {*_IMPORT.findall(text), *(name for name in quoted if "." in name)}
    names.update(f"{package}.{name}" for name in quoted)
    for module, imported in _FROM_IMPORT.findall(text):
        names.update(f"{module}.{name}" for name in _WORD.findall(imported))
    return names


def _imports(path: str, text: str, modules: Mapping[str, str]) -> Iterator[str]:
    for full_name in _module_names(path, text):
        name = full_name
        while name:  # importing a module runs its packages too
            if name in modules:
                yield modules[name]
            name = name.rpartition(".")[0]


def _pytest_configuration(test: str) -> list[str]:
    return ["pyproject.toml", "conftest.py", *(f"{one}/conftest.py" for one in _directories(test))]


def _reads(reader: str, text: str, path: str) -> bool:
    """Whether code that locates files in the repository names this one, its directory or a matching pattern."""
    is_test_code = reader.startswith("tests/")
    if is_test_code and any(map(PurePosixPath(path).match, _GLOB.findall(text))):
        return True
    if path.endswith(".py"):
        return path in text
    name, directory = basename(path), basename(dirname(path))
    if is_test_code and directory and f'"{directory}"' in text:
        return True
    return f'"{name}"' in text or f"/{name}" in text


def _owners(path: str, by_directory: Mapping[str, list[str]]) -> list[str]:
    """A data file belongs to the nearest directory with code."""
    if path.endswith((".py", ".md")):
        return []
    return next((by_directory[one] for one in _directories(path) if one in by_directory), [])


def find_dependents(code: Mapping[str, str], changed: Collection[str]) -> dict[str, set[str]]:
    """For each path, the files that import or read it directly."""
    modules = {
        path.removesuffix(".py").removesuffix("/__init__").replace("/", "."): path
        for path in (*code, *changed)
        if path.endswith(".py")
    }
    dependents: dict[str, set[str]] = defaultdict(set)
    by_directory: dict[str, list[str]] = defaultdict(list)
    for path in modules.values():
        by_directory[dirname(path)].append(path)
        for needed in _imports(path, code.get(path, ""), modules):
            dependents[needed].add(path)
        for needed in _pytest_configuration(path) if is_test(path) else ():
            dependents[needed].add(path)
    scripts = {path for path in code if path.endswith(".sh")}
    readers = {path: text for path, text in code.items() if path in scripts or "__file__" in text}
    for path in {*changed, *scripts}:
        dependents[path].update(one for one, text in readers.items() if _reads(one, text, path))
        dependents[path].update(_owners(path, by_directory))
    return dependents


def find_affected(code: Mapping[str, str], changed: Collection[str]) -> dict[str, int]:
    """The test files that depend on the change, each with its distance in the graph."""
    dependents = find_dependents(code, changed)
    distances = dict.fromkeys(changed, 0)
    queue = deque(changed)
    while queue:
        path = queue.popleft()
        for dependent in dependents[path] - distances.keys():
            distances[dependent] = distances[path] + 1
            queue.append(dependent)
    return {path: steps for path, steps in distances.items() if is_test(path) and path in code}


def estimate_seconds(root: Path, tests: Iterable[str]) -> dict[str, float]:
    """What each test file took in its last run, or a typical duration."""
    file = root / DURATIONS
    recorded: dict[str, float] = json.loads(file.read_text()) if file.exists() else {}

    def typical(test: str) -> float:
        is_simulation = test.startswith("tests/simulation/")
        return UNKNOWN_SIMULATION_SECONDS if is_simulation else UNKNOWN_SECONDS

    return {test: COLLECTION_SECONDS + recorded.get(test, typical(test)) for test in tests}


def select(
    affected: Mapping[str, int],
    changed: Collection[str],
    seconds: Mapping[str, float],
    budget_seconds: float,
) -> list[str]:
    """What fits in the budget: changed tests and those of changed packages, then the nearest, then the fastest."""
    packages = {f"tests/{dirname(path)}" for path in changed}

    def rank(test: str) -> tuple[bool, int, float, str]:
        is_first = test in changed or dirname(test) in packages
        return not is_first, affected[test], seconds[test], test

    selected = []
    for test in sorted(affected, key=rank):
        if seconds[test] <= budget_seconds:
            selected.append(test)
            budget_seconds -= seconds[test]
    return selected


def _parse(arguments: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description="prints the unit tests that a change can affect")
    parser.add_argument(
        "base",
        nargs="?",
        help="the commit to compare the working tree with (default: the merge base with the upstream branch or "
        "main; if nothing has changed since, the change is the last commit)",
    )
    parser.add_argument(
        "--seconds",
        type=float,
        default=BUDGET_SECONDS,
        help="the budget, as the sum of the tests' durations (%(default).0f; inf: no limit)",
    )
    return parser.parse_args(arguments)


def main(root: Path, arguments: list[str]) -> None:
    """Prints the selected paths on stdout, and what was left out on stderr."""
    given = _parse(arguments)
    try:
        changed, when = find_change(root, given.base)
        code = read_code(root)
    except GitError as error:
        sys.exit(f"cannot find the changed files: {error}")
    affected = find_affected(code, changed)
    selected = select(affected, changed, estimate_seconds(root, affected), given.seconds)
    total = sum(map(is_test, code))
    files = "1 file" if len(changed) == 1 else f"{len(changed)} files"
    summary = f"Selected {len(selected)} of {total} unit test files for {files} changed {when}. "
    summary += f"Left out: {total - len(affected)} unaffected"
    if over := len(affected) - len(selected):
        again = shlex.join(["--seconds", "inf", *filter(None, [given.base])])
        summary += f", and {over} affected but over the time budget; to run those too: "
        summary += f"./test.sh unit $(python3 scripts/affected_tests.py {again})"
    else:
        summary += "."
    sys.stdout.writelines(f"{test}\n" for test in sorted(selected))
    sys.stderr.write(f"{summary}\n")


if __name__ == "__main__":
    main(Path(__file__).resolve().parent.parent, sys.argv[1:])
