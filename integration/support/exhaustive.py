"""Some tests have a short form for CI, and an exhaustive one for ``./test.sh chaos --only exhaustive``.

A test reads ``IS_EXHAUSTIVE``, or calls ``bound``. One with ``pytest.mark.exhaustive`` has no short form.
"""

import os
import re
from pathlib import Path

IS_EXHAUSTIVE = bool(os.environ.get("SWARMD_EXHAUSTIVE"))
HANG_SECONDS = 60.0
_USE = re.compile(r"\b(mark|support)\.exhaustive\b|SWARMD_EXHAUSTIVE|\bload\.failures\b")
"""The last one finds the users of the load generator, which slows down in the short form."""
_IMPORT = re.compile(r"^from ((?:integration|tests)[\w.]*) import (\([^)]*\)|.*)", re.MULTILINE)


def bound(seconds: float) -> float:
    """An upper bound on wall-clock time. A busy machine misses it, so in the short form it only catches a hang.

    Name beside each call the unit test that asserts the bound in virtual time, or its cause.
    """
    return seconds if IS_EXHAUSTIVE else max(seconds, HANG_SECONDS)


def files(repository: Path, suite: str) -> list[str]:
    """The test files of a suite that have an exhaustive form, themselves or through the test code that they import."""
    tests = sorted((repository / suite).rglob("test_*.py"))
    return [str(test.relative_to(repository)) for test in tests if _uses(repository, test, set())]


def _uses(repository: Path, file: Path, seen: set[Path]) -> bool:
    # A conftest.py reads IS_EXHAUSTIVE only to deselect the marked tests.
    if file in seen or file.name == "conftest.py" or not file.is_file():
        return False
    seen.add(file)
    text = file.read_text()
    imported = (
        (repository / module.replace(".", "/") / name).with_suffix(".py")
        for module, names in _IMPORT.findall(text)
        for name in ("", *re.findall(r"\w+", names))
    )
    return bool(_USE.search(text)) or any(_uses(repository, one, seen) for one in imported)
