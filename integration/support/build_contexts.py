"""Random build contexts with ignore files, for comparing build clients."""

import os
import random
import re
from dataclasses import dataclass
from pathlib import Path

from common.images.dockerignore import parse_dockerignore

DIRECTORIES = ("src", "docs", "node_modules", ".git", "a b", "ü")
FILES = (".env", "a.log", "main.c", "README.md", "x+y", "#notes", "keep", "é.txt")
WILDCARDS = ("*", "**", "*.log", "*.c", ".*", "?ain.c", "[a-m]*", "[^s]*", "**.md", "src**")
SPELLINGS = ("{}", "{}", "/{}", "./{}", "{}/", "/{}/", "x/../{}", "  {}  ", "//{}")


@dataclass(frozen=True)
class RandomContext:
    """A directory whose Dockerfile copies all of it."""

    root: Path
    dockerfile: Path
    ignore_text: bytes
    expected: frozenset[str]
    """The paths in the image."""
    suits_classic_client: bool
    """Docker's classic client does not search an excluded directory for an exception with wildcard directories."""


def seeds(default: str) -> range:
    first, _, end = os.environ.get("SWARMD_SEEDS", default).partition(":")
    return range(int(first), int(end))


def random_context(seed: int, root: Path) -> RandomContext:
    rng = random.Random(seed)
    root.mkdir()
    _fill(rng, root, depth=0)
    dockerfile = root / rng.choice(("Dockerfile", "web.Dockerfile", "docs/deploy/Dockerfile"))
    dockerfile.parent.mkdir(parents=True, exist_ok=True)
    dockerfile.write_text("FROM scratch\nCOPY . /\n")
    is_own = rng.random() < 0.3
    ignore_file = Path(f"{dockerfile}.dockerignore") if is_own else root / ".dockerignore"
    ignore_file.touch()
    paths = sorted(str(path.relative_to(root)) for path in root.rglob("*"))
    lines = [_line(rng, paths) for _ in range(rng.randint(1, 7))]
    text = (rng.choice(("", "", "\ufeff")) + rng.choice(("\n", "\r\n")).join(lines)).encode()
    ignore_file.write_bytes(text)
    rules = parse_dockerignore(text)
    kept = {path for path in paths if not rules.ignores(path)}
    parents = {str(above) for path in kept for above in Path(path).parents} - {"."}
    needs_search = any(re.match(r"!.*(\*\*|[*?\[].*/)", one) for one in rules.patterns)
    return RandomContext(
        root=root,
        dockerfile=dockerfile,
        ignore_text=text,
        expected=frozenset(kept | parents),
        suits_classic_client=is_own or not needs_search,
    )


def _fill(rng: random.Random, directory: Path, *, depth: int) -> None:
    for name in rng.sample(FILES, rng.randint(0 if depth else 3, 4)):
        if rng.random() < 0.1:
            (directory / name).symlink_to(rng.choice(("../src", "missing", "/etc")))
        else:
            (directory / name).write_text(f"{rng.random()}" * rng.randint(0, 2))
            (directory / name).chmod(rng.choice((0o644, 0o755, 0o600)))
    for name in rng.sample(DIRECTORIES, rng.randint(0 if depth else 2, 3 - depth)):
        (directory / name).mkdir()
        _fill(rng, directory / name, depth=depth + 1)


def _line(rng: random.Random, paths: list[str]) -> str:
    if rng.random() < 0.1:
        return rng.choice(("", "# comment", "#*", "/", "."))
    names = rng.choice(paths).split("/")
    names = names[: rng.randint(1, len(names))]
    pattern = "/".join(rng.choice(WILDCARDS) if rng.random() < 0.3 else one for one in names)
    if rng.random() < 0.15:
        pattern = f"**/{names[-1]}"
    return rng.choice(("", "", "", "", "!", "!", "! ")) + rng.choice(SPELLINGS).format(pattern)
