"""volume history and volume forget."""

import re

import pytest

from cli.swarmctl.commands import volume_history
from cli.swarmctl.output.formatting import seconds_of
from tests.cli.swarmctl.conftest import Run
from tests.support.statuses import NO_ENDPOINT
from tests.support.unix_api import UnixApi

HISTORIES, FORGET = "GET /swarmd/volumes/db/histories", "POST /swarmd/volumes/db/forget"
AT = "2026-03-01T12:00:00Z"
ENDED = {
    **dict.fromkeys(("BeganAt", "ParentID", "BranchedAt"), ""),
    "ID": "old",
    "Origin": "adopted",
    "Node": "w2",
    "State": "ended",
    "DataAt": AT,
    "Copies": [{"Node": "w2", "NodeState": "down", "DataAt": AT}],
    "Backups": [{"ID": "b2", "DataAt": AT}, {"ID": "b1", "DataAt": AT}],
}


def test_history(api: UnixApi, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(volume_history, "now", lambda: seconds_of(AT) + 300)
    current = ENDED | {"ID": "new", "Origin": "restore", "ParentID": "old", "State": "current"}
    current |= {"BeganAt": AT, "DataAt": "", "Backups": []}
    current["Copies"] = [{"Node": "w1", "NodeState": "ready", "DataAt": ""}]
    needs = [{"Service": "pg", "Kind": "service"}, {"Service": "web", "Kind": "revision"}]
    api.answer(HISTORIES, {"Histories": [current, ENDED], "NeededBy": needs})
    lines = run("volume", "history", "db")[1].splitlines()
    assert [re.sub("  +", "|", line.strip()) for line in lines] == [
        "HISTORY|STATE|ORIGIN|BEGAN|DATA AS OF|COPIES|BACKUPS",
        "new|current|restore of old|5 minutes ago|-|w1",
        "old|ended|adopted|-|5 minutes ago|w2 (down)|b2 and 1 older",
        "",
        "Needed by: pg, web (earlier revision)",
    ]
    assert run("volume", "history", "db", "-q") == (0, "new\nold\n", "")
    template = "{{.Copies}};{{.Backups}};{{.DataAt}}"
    assert run("volume", "history", "db", "--format", template)[1] == f"w1;;\nw2;b2,b1;{AT}\n"


def test_forget(api: UnixApi, run: Run) -> None:
    api.answer(FORGET, {"Warnings": ["w2 has a copy"]})
    assert run("volume", "forget", "db", "old") == (0, "old\n", "WARNING: w2 has a copy\n")
    assert api.sent(FORGET).json == {"History": "old"}


@pytest.mark.parametrize("words", ["history db", "forget db old"])
def test_an_older_manager(api: UnixApi, run: Run, words: str) -> None:
    api.answer(HISTORIES, NO_ENDPOINT)
    api.answer(FORGET, NO_ENDPOINT)
    code, _, err = run("volume", *words.split())
    assert code == 1
    assert "upgrade the managers" in err
