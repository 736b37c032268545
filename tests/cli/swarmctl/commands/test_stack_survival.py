"""The last column of ``stack ls``."""

import pytest

YES = {"Stack": "shop", "Result": "yes", "Reasons": [], "Notes": []}
NO = YES | {"Result": "no", "Text": "would\nnot", "Reasons": ["why"]}


@pytest.mark.parametrize(
    ("fields", "cell", "stderr"),
    [
        (
            {"Survival": YES | {"LossSeconds": 11, "PauseLossSeconds": 17}},
            "yes, loses up to 17s",
            "",
        ),
        ({"Survival": NO}, "no", "Stack shop would not.\n"),
        ({}, "unknown", ""),  # a manager of release 0.4.0
    ],
)
def test_the_answer_follows_the_released_columns(api, run, fields, cell, stderr):
    api.answer("GET /services", [{"Spec": {"Labels": {"com.docker.stack.namespace": "shop"}}}])
    api.answer("GET /swarmd/protections", [{"Stack": "shop", "MaxLoss": "5m", **fields}])
    api.answer("GET /swarmd/clones", [{"Name": "shop", "Source": "old", "Phase": "ready"}])
    code, out, err = run("stack", "ls")
    table = f"NAME SERVICES PROTECTION CLONE OF SURVIVES shop 1 max loss 5m old {cell}"
    assert (code, out.split(), err) == (0, table.split(), stderr)
