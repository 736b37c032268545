"""The picture of a running build."""

import io

import pytest
from typing_extensions import override

from cli.swarmctl.build.display import Screen, Steps
from common.system.stopwatch import Stopwatch


class Time(Stopwatch):
    now = 0.0

    @override
    def read(self) -> float:
        return self.now


def steps(*events: dict[str, object]) -> Steps:
    made = Steps()
    made.take({"steps": [{"number": n, "name": f"[{n}/3] RUN {n}"} for n in (1, 2, 3)]}, 0.0)
    for event in events:
        made.take(event, 1.0)
    return made


PICTURES = {
    "finished steps are folded": (
        steps({"started": 1}, {"ended": 1, "cached": True}, {"started": 2}),
        10,
        ["[+] Building 5.0s (1/3, 1 cached)", " => [2/3] RUN 2                    4.0s"],
    ),
    "running ones side by side, with what they said last": (
        steps({"output": 1, "text": "a\nb\nc\nd\n"}, {"output": 2, "text": "one\ntw"}),
        7,
        [
            "[+] Building 5.0s (0/3)",
            " => [1/3] RUN 1                    4.0s",
            "    c",
            "    d",
            " => [2/3] RUN 2                    4.0s",
            "    one",
            "    tw",
        ],
    ),
    "a small terminal": (
        steps({"output": 1, "text": "a\n"}, {"output": 2, "text": "b\n"}),
        3,
        [
            "[+] Building 5.0s (0/3)",
            " => [1/3] RUN 1                    4.0s",
            " => [2/3] RUN 2                    4.0s",
        ],
    ),
    "what draws over itself is shown as it ended": (
        steps({"output": 1, "text": "10%\r20%\r30%\n\x1b[2J!\n"}),
        10,
        ["[+] Building 5.0s (0/3)", " => [1/3] RUN 1                    4.0s", "    30%", "    !"],
    ),
}


@pytest.mark.parametrize("case", PICTURES)
def test_the_picture(case: str) -> None:
    found, rows, expected = PICTURES[case]

    assert found.picture(rows, 39, 5.0, 5.0) == expected


def test_a_step_without_an_end_of_line_is_bounded() -> None:
    found = steps({"output": 1, "text": "x" * 10_000})

    assert found.all[1].partial == ""
    assert len(found.all[1].lines) == 1


def test_files_that_are_being_sent() -> None:
    made = Steps()
    made.sent_bytes = 12_345_678

    assert made.picture(10, 39, 1.0, 1.0) == ["[+] Sending files: 12.3MB"]


def test_the_picture_is_drawn_in_place() -> None:
    out, time = io.StringIO(), Time()
    screen = Screen(out, time)
    screen.show({"build": {"steps": [{"number": 1, "name": "RUN a"}]}})
    time.now = 1.0
    screen.show({"build": {"started": 1}})
    screen.show({"build": {"output": 1, "text": "too soon\n"}})
    time.now = 2.0
    screen.show({"build": {"ended": 1}})
    screen.close()

    first, *_, last, _ = out.getvalue().split("\x1b[J")
    assert "(1/1)" in last
    assert "RUN a" not in last
    assert "RUN a" in out.getvalue()
    assert "\x1b[2A" in out.getvalue()  # over the two lines of the running step
    assert not first.startswith("\x1b[")
