"""``status`` with an incident, and ``node forget``."""

import json
import re

from tests.support.statuses import NO_ENDPOINT

PROBLEMS, FORGET = "GET /swarmd/problems", "POST /swarmd/nodes/w1/forget"
COPY = {"Name": "data", "Node": "w1", "DataAt": "", "Content": "a kept standby", "Kept": ""}
PLAN = {"Node": "w1", "Copies": [COPY | {"Deferred": True}], "Warnings": [], "Confirm": "digest"}


def problem(type_, name, kind, *reasons, **fields):
    identity = {"Type": type_, "ID": f"{name}-id", "Name": name, "Kind": kind, "State": kind}
    return identity | {"Reasons": reasons, "Severity": "warning", "Command": ""} | fields


def cells(text):
    return [re.sub("  +", "|", line.strip()) for line in text.splitlines()[1:]]


def answer(problems, notes, *incidents):
    summary = {"Nodes": 1, "Services": 1, "RunningTasks": 1, "Problems": len(problems)}
    return {"Problems": problems, "Notes": notes, "Incidents": incidents, "Summary": summary}


def test_people_see_the_incident_and_programs_its_problems(api, run):
    folded = {"Incident": "w1-id", "Command": "swarmctl volume history data"}
    problems = [
        problem("node", "w1", "down", **folded),
        problem("service", "web", "pending", "no room"),
        problem("volume", "data", "volume-failover", "a", **folded),
    ]
    fields = {"IsNote": False, "Command": "swarmctl node ps w1"}
    incident = problem("node", "w1", "down", "db failed over", "x\nNext: y", **fields)
    api.answer(PROBLEMS, answer(problems, [problem("volume", "wal", "k", "b", **folded)], incident))
    code, out, err = run("status")
    assert (code, cells(out)) == (
        1,
        ["node|w1|warning|down|db failed over", "service|web|warning|pending|no room"],
    )
    advice, _, err = err.partition("\n")
    assert "--format json lists each" in advice
    assert err.startswith("\nNode w1 (down):\n  - db failed over\n  - x Next: y\n\nNext:\n")
    assert (err.endswith(" node ps w1\n"), "history" in err) == (True, False)
    rows = map(json.loads, run("status", "--format", "json")[1].splitlines())
    assert [(row["Kind"], row["Incident"]) for row in rows] == [
        ("down", "w1-id"),
        ("pending", ""),
        ("volume-failover", "w1-id"),
    ]


def test_an_incident_of_notes_is_one_note(api, run):
    notes = [problem("volume", name, "volume-failover", "a", Incident="w1-id") for name in "ab"]
    api.answer(PROBLEMS, answer([], notes, problem("node", "w1", "lost", "c", "d", IsNote=True)))
    code, _, err = run("status")
    assert (code, err) == (0, "NOTE: node w1: c; d\n")


def test_forget_lists_and_sends_back_what_was_confirmed(api, run):
    api.answer(FORGET, PLAN)
    code, out, _ = run("node", "forget", "--dry-run", "w1")
    assert (code, cells(out)) == (0, ["data|w1|-|a kept standby|delete if w1 returns"])
    code, _, err = run("node", "forget", "w1")
    assert (code, "pass --yes" in err, api.sent(FORGET).json) == (1, True, {"DryRun": True})
    code, out, _ = run("node", "forget", "--yes", "w1")
    assert (code, out.splitlines()[-1]) == (0, "Gave up 1 copy.")
    assert api.sent(FORGET).json == {"Confirm": "digest"}


def test_forget_counts_only_what_it_deletes(api, run):
    (copy,) = PLAN["Copies"]
    api.answer(FORGET, PLAN | {"Copies": [copy, copy | {"Kept": "it is mounted"}]})
    assert run("node", "forget", "--yes", "w1")[1].splitlines()[-1] == "Gave up 1 copy, and kept 1."


def test_forget_with_an_older_manager(api, run):
    api.answer(FORGET, NO_ENDPOINT)
    code, _, err = run("node", "forget", "w1")
    assert (code, "upgrade the managers" in err) == (1, True)
