"""What each instruction changes in the config of an image, and what it has to do."""

from typing import Any

import pytest

from common.errors import InvalidInputError
from worker.build.dockerfile.parser import parse_dockerfile, parse_trigger
from worker.build.stage_state import (
    DEFAULT_PATH,
    CopyFiles,
    MakeDirectory,
    RunCommand,
    StageState,
    Work,
)

BASE = {"Env": ["PATH=/bin", "A=base"], "Cmd": ["old"], "Labels": {"x": "1"}, "WorkingDir": "/base"}


def followed(
    text: str, base: dict[str, Any] | None = None, args: dict[str, str] | None = None
) -> tuple[StageState, list[Work]]:
    state = StageState(BASE if base is None else base, {"global": "g"}, args or {})
    stage = parse_dockerfile(f"FROM x\n{text}\n".encode()).stages[0]
    return state, [state.follow(one) for one in stage.instructions]


CONFIGS = {
    "ENV replaces and adds": ("ENV A=new B=$A", {"Env": ["PATH=/bin", "A=new", "B=base"]}),
    "ENV wins over ARG": ("ARG A=arg\nLABEL x=$A", {"Labels": {"x": "base"}}),
    "ARG has its default": ("ARG b=1\nLABEL x=$b", {"Labels": {"x": "1"}}),
    "ARG has a global value": ("ARG global\nLABEL x=$global", {"Labels": {"x": "g"}}),
    "a global value does not count without ARG": ("LABEL x=$global", {"Labels": {"x": ""}}),
    "ENTRYPOINT takes the arguments of the base away": ('ENTRYPOINT ["a"]', {"Entrypoint": ["a"], "Cmd": None}),
    "and leaves those of this stage": ('CMD ["b"]\nENTRYPOINT ["a"]', {"Cmd": ["b"]}),
    "the shell form takes the shell": ('SHELL ["/s", "-x"]\nCMD a b', {"Cmd": ["/s", "-x", "a b"]}),
    "WORKDIR is relative to the last one": ("WORKDIR a\nWORKDIR ../b", {"WorkingDir": "/base/b"}),
    "EXPOSE takes a range": ("ENV p=8-9\nEXPOSE $p 5/udp", {"ExposedPorts": {"8/tcp": {}, "9/tcp": {}, "5/udp": {}}}),
    "EXPOSE takes a protocol in capitals": ("EXPOSE 5678/UDP", {"ExposedPorts": {"5678/udp": {}}}),
    "VOLUME": ("VOLUME /a /b", {"Volumes": {"/a": {}, "/b": {}}}),
    "ONBUILD waits": ("ONBUILD RUN a", {"OnBuild": ["RUN a"]}),
    "HEALTHCHECK": (
        "HEALTHCHECK --interval=2s --retries=4 CMD a",
        {"Healthcheck": {"Test": ["CMD-SHELL", "a"], "Interval": 2_000_000_000, "Retries": 4}},
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", CONFIGS)
def test_changes_the_config(case: str) -> None:
    text, wanted = CONFIGS[case]
    settings = followed(text)[0].settings
    assert wanted == {name: settings.get(name) for name in wanted}


COMMANDS = {
    "the shell form": ("RUN a b", ("/bin/sh", "-c", "a b")),
    "the exec form": ('RUN ["a", "b"]', ("a", "b")),
    "a heredoc alone is a script": ("RUN <<E\na\nb\nE", ("/bin/sh", "-c", "a\nb\n")),
    "a heredoc is the shell's to read": ("RUN cat <<E\na\nE", ("/bin/sh", "-c", "cat <<E\na\nE")),
    "a program of its own": ("RUN <<E\n#!/bin/py -u\na\nE", ("/bin/py", "-u", "/dev/pipes/E")),
}


@pytest.mark.parametrize("case", COMMANDS)
def test_finds_the_command(case: str) -> None:
    text, argv = COMMANDS[case]
    operation = followed(text)[1][0].operation
    assert isinstance(operation, RunCommand)
    assert argv == operation.argv


def test_a_command_has_arguments_and_proxies_that_the_history_does_not_name() -> None:
    _, works = followed("ARG v=1\nRUN a", args={"v": "2", "HTTP_PROXY": "http://user:word@p"})
    operation = works[1].operation
    assert isinstance(operation, RunCommand)
    assert operation.env["v"] == "2"
    assert "HTTP_PROXY" not in operation.env
    assert operation.proxies == {"HTTP_PROXY": "http://user:word@p"}
    assert works[1].created_by == "RUN |1 v=2 /bin/sh -c a # buildkit"


TARGETS = {
    "/a": "/a",
    "a/": "/base/a/",
    ".": "/base/",
    "..": "/",
    "/a/../../b": "/b",
    "$A": "/base/base",
    "$UNSET": "/base/",
    '""': "/base/",
}


@pytest.mark.parametrize("written", TARGETS)
def test_finds_the_target_of_a_copy(written: str) -> None:
    operation = followed(f"COPY x {written}")[1][0].operation
    assert isinstance(operation, CopyFiles)
    assert operation.copy.target == TARGETS[written]


def test_expands_heredocs_unless_their_name_is_quoted() -> None:
    text = "COPY <<a <<'b' /\n\"$A\" 'it' \\$A\na\n$A\nb"
    operation = followed(text)[1][0].operation
    assert isinstance(operation, CopyFiles)
    assert [one.text for one in operation.copy.heredocs] == ["\"base\" 'it' $A\n", "$A\n"]


def test_a_working_directory_belongs_to_the_user() -> None:
    operation = followed("USER web\nWORKDIR /w")[1][1].operation
    assert operation == MakeDirectory(paths=("/w",), user="web")


def test_refuses_all_rights_and_names_the_line() -> None:
    with pytest.raises(InvalidInputError, match="line 3: RUN --security=insecure is not allowed"):
        followed("ENV a=b\nRUN --security=insecure a")


def test_a_stage_has_a_path_and_none_of_the_arguments_below_it() -> None:
    state, _ = followed("ARG a=1", base={"Env": ["B=2"]})
    state.begin_stage()
    state.follow(parse_trigger("LABEL a=$a"))
    assert state.settings == {"Env": ["B=2", f"PATH={DEFAULT_PATH}"], "Labels": {"a": ""}}


WARNINGS = {
    "RUN": "RUN without a command",
    "RUN []": "RUN without a command",
    "COPY --link a b": "--link has no effect",
    "RUN --mount=type=ssh,uid=5 a": "uid, gid and mode of an ssh mount have no effect",
}


@pytest.mark.parametrize("text", WARNINGS)
def test_warns_of_what_has_no_effect(text: str) -> None:
    (warning,) = followed(text)[1][0].warnings
    assert warning.startswith(WARNINGS[text])
