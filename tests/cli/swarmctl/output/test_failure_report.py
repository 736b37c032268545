"""An error never quotes the unmasked log of a task with secrets."""

from types import SimpleNamespace

import pytest

from cli.swarmctl.output.failure_report import with_log

POINTER = "\n  | (the log may contain secrets: read it with `swarmctl service logs t1`)"
CASES = {
    "no secrets": ([], None, "\n  | pw=sesame"),
    "saved lines": ([{}], {"Log": [{"Text": "pw=<secret>"}]}, "\n  | pw=<secret>"),
    "no output": ([{}], {"Log": []}, ""),
    "lines that were not saved": ([{}], {"Log": None}, POINTER),
    "a task that still runs": ([{}], None, POINTER),
}


@pytest.mark.parametrize(("secrets", "failure", "expected"), CASES.values(), ids=CASES)
def test_the_lines_below_the_reason(secrets, failure, expected):
    task = {"Spec": {"ContainerSpec": {"TTY": True, "Secrets": secrets}}}
    client = SimpleNamespace(
        with_timeout=lambda _: client,
        get=lambda _, history="": task | {"SwarmdFailure": history and failure},
        stream=lambda *_, **__: [b"pw=sesame\n"],
    )
    assert with_log(client, "failed", ["t1"]) == f"failed{expected}"
