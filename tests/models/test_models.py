"""spin checks every state of the protocols' models, and rejects each variant that lacks a rule."""

import subprocess
from pathlib import Path

import pytest

from integration.support.exhaustive import IS_EXHAUSTIVE

BROKEN = {
    "failback": (
        "TRUSTS_TASK_STATES",
        "ACCEPTS_ANY_SEAL",
        "OBEYS_DELAYED_ASSIGNMENTS",
        "SEAL_IN_MEMORY",
        "WRITES_BEFORE_SAVING",
        "NEVER_GOES_BACK",
        "NEVER_LIFTS_A_SEAL",
    ),
    "pair": (
        "NO_REVOCATION",
        "FORGETS_FORMER_GRANTOR",
        "RESUMES_WITHOUT_ASSIGNMENTS",
        "IGNORES_NODE_VERSION",
        "COUNTS_FROM_ARRIVAL",
        "ACCEPTS_ANY_PAIR",
        "PAUSE_COUNTS_AS_END",
        "FORGETS_GRANTS",
        "REVOCATION_IN_MEMORY",
        "NEVER_FAILS_OVER",
        "NEVER_HANDS_OVER_EARLY",
        "NEVER_RUNS_WITHOUT_LEADER",
    ),
}
VARIANTS_MAX = None if IS_EXHAUSTIVE else 1
"""Of each model. After changing one, run this file with ``SWARMD_EXHAUSTIVE=1``."""


def check(directory, model, *macros):
    """The verifier's output."""
    source = Path(__file__).with_name(f"{model}.pml")
    for command in (
        ["spin", *(f"-D{macro}" for macro in macros), "-a", source],
        [
            "gcc",
            "-O0" if macros else "-O1",
            "-DSAFETY",
            "-DBFS",
            "-DMEMLIM=1024",
            "-w",
            "-o",
            "pan",
            "pan.c",
        ],
        ["./pan", "-w22"],
    ):
        done = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.parametrize("model", BROKEN)
def test_the_protocol_is_safe_in_every_state(tmp_path, model):
    output = check(tmp_path, model)
    assert "errors: 0" in output
    assert "not completed" not in output
    assert "depth too small" not in output


@pytest.mark.parametrize(
    ("model", "macro"), [(key, macro) for key in BROKEN for macro in BROKEN[key][:VARIANTS_MAX]]
)
def test_a_broken_variant_is_rejected(tmp_path, model, macro):
    assert "assertion violated" in check(tmp_path, model, macro)
