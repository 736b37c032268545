"""The model of compose files is that of ``docker compose config``, but for what ``DIFFERENCES`` lists."""

import json
import random
import re
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings

from cli.swarmctl.compose.faults import FaultyFileError
from cli.swarmctl.compose.load import Request, load
from integration.clients.test_newer_clients import COMPOSE
from integration.support.compose_cases import CASES, ENVIRONMENT
from integration.support.compose_inventions import FILES as INVENTED

DIFFERENCES = {
    r"\.mem_swappiness$": "the real program prints this number as a text",
    r"\.blkio_config\.": "it prints these keys in capital letters",
}
"""Ways of the model at which the two may differ, and why. Besides: numbers in environments and labels stay as they are
written (1.10, 0777, 1e3), where the real program has 1.1, 511 and 1000; and files that it refuses for a number without
quotes, an empty section, a second tmpfs at one path, or mem_limit beside other limits of deploy are taken."""
IMPLIED: tuple[Any, ...] = (None, False, 0, "", "0s", {}, [])
"""What Go leaves out of its JSON."""
FILES = ("compose.yaml", "compose.override.yaml")
PAIRS = 40
SEED = 18
INVENTIONS = 60
"""Each takes the real program for a moment."""

pytestmark = pytest.mark.skipif(COMPOSE is None, reason="there is no docker-compose: see ./test.sh")


def flat(value: Any, way: str = "") -> Iterator[tuple[str, Any]]:
    """The leaves of the model, each with its way."""
    if isinstance(value, Mapping):
        for key, item in value.items():
            yield from flat(item, f"{way}.{key}")
    elif isinstance(value, list):
        for position, item in enumerate(value):
            yield from flat(item, f"{way}[{position}]")
    elif value not in IMPLIED or ".environment." in way:
        yield way, value


def told(model: Any) -> dict[str, Any]:
    """What a model says, without what may differ."""
    return {
        way: value
        for way, value in flat(model)
        if not any(re.search(known, way) for known in DIFFERENCES)
    }


def write(folder: Path, files: Mapping[str, str]) -> list[str]:
    shutil.rmtree(folder, ignore_errors=True)
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return [str(folder / name) for name in FILES if name in files]


def theirs(files: list[str]) -> subprocess.CompletedProcess[str]:
    named = [word for file in files for word in ("-f", file)]
    return subprocess.run(
        [str(COMPOSE), *named, "config", "--format", "json"],
        env=ENVIRONMENT,
        capture_output=True,
        text=True,
        check=False,
    )


def ours(files: list[str]) -> Any:
    return load(Request(files=files, environment=ENVIRONMENT)).as_json()


@pytest.mark.parametrize("name", CASES)
def test_files_mean_what_compose_says(tmp_path: Path, name: str) -> None:
    case = CASES[name]
    files = write(tmp_path / "shop", {"compose.yaml": case} if isinstance(case, str) else case)
    said = theirs(files)
    assert said.returncode == 0, said.stderr
    assert told(ours(files)) == told(json.loads(said.stdout.replace("$$", "$")))


def test_files_merge_as_compose_merges_them(tmp_path: Path) -> None:
    """Any two of the files, one over the other: the same model, or both refuse them."""
    alone = {name: text for name, text in CASES.items() if isinstance(text, str)}
    rng = random.Random(SEED)
    for _ in range(PAIRS):
        names = rng.sample(sorted(alone), 2)
        texts = [alone[name] for name in names]
        files = write(tmp_path / "shop", dict(zip(FILES, texts, strict=True)))
        said = theirs(files)
        if said.returncode:
            with pytest.raises(FaultyFileError):
                ours(files)
        else:
            model = json.loads(said.stdout.replace("$$", "$"))
            assert told(ours(files)) == told(model), f"{names[0]!r}, then {names[1]!r}"


@settings(max_examples=INVENTIONS, deadline=None, derandomize=True, database=None)
@given(texts=INVENTED)
def test_invented_files_mean_what_compose_says(
    tmp_path_factory: pytest.TempPathFactory, texts: list[str]
) -> None:
    files = write(tmp_path_factory.getbasetemp() / "shop", dict(zip(FILES, texts, strict=False)))
    said = theirs(files)
    if said.returncode:
        with pytest.raises(FaultyFileError):
            ours(files)
    else:
        assert told(ours(files)) == told(json.loads(said.stdout.replace("$$", "$")))
