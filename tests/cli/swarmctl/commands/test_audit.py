"""swarmctl audit."""

import json

from tests.support.unix_api import Answer

RECORD = {
    "Time": "2026-01-02T03:04:05.000000000Z", "Who": "shop-ci", "Source": "192.0.2.7", "Action": "container exec",
    "Object": "web.1", "Status": 403, "Result": "refused", "Node": "w1", "Detail": "sh",
    "Claims": {"actor": "anna"}, "Manager": "m1",
}  # fmt: skip


def answer(api, *lines):
    body = "".join(f"{json.dumps(line)}\n" for line in lines) + "\n"
    api.answer("GET /swarmd/audit", Answer(body=body.encode()))


def test_records_are_a_table_or_json_lines(api, run):
    answer(api, RECORD)
    code, out, err = run("audit", "--since", "100", "--tail", "5", "--filter", "who=shop-ci")

    assert (code, err) == (0, "")
    assert [" ".join(line.split()) for line in out.splitlines()] == [
        "TIME WHO SOURCE ACTION OBJECT RESULT MANAGER DETAIL",
        "2026-01-02T03:04:05Z shop-ci (anna) 192.0.2.7 container exec web.1 refused (403) m1 sh on w1",
    ]
    query = api.requests[-1].query
    assert (query["since"], query["tail"]) == ("100", "5")
    assert json.loads(query["filters"]) == {"who": {"shop-ci": True}}
    assert json.loads(run("audit", "--format", "json")[1]) == RECORD
    assert run("audit", "--format", "{{.Who}} {{.Status}}")[1] == "shop-ci 403\n"


def test_a_missing_log_is_named_and_fails_the_command(api, run):
    answer(api, RECORD, {"Manager": "m2", "Error": "the node is down"})
    code, out, err = run("audit", "--format", "json")

    assert (code, json.loads(out)) == (1, RECORD)
    assert err == "Error: the audit log of m2 is missing or incomplete: the node is down\n"


def test_a_daemon_of_the_previous_release_has_no_log(api, run):
    api.answer("GET /swarmd/audit", Answer(status=404, body={"message": "page not found"}))
    code, _, err = run("audit")

    assert (code, "keeps no audit log" in err) == (1, True)
