"""Instructions of Dockerfiles, and what is said of wrong ones."""

import pytest

from common.errors import InvalidInputError
from common.model.container_spec import HealthConfig
from worker.build.dockerfile.instructions import (
    Arg,
    CommandLine,
    Copy,
    Env,
    Healthcheck,
    Heredoc,
    OnBuild,
    Run,
    RunMount,
    Source,
)
from worker.build.dockerfile.parser import parse_dockerfile, parse_trigger


def at(line, text, last=0):
    return Source(first_line=line, last_line=last or line, text=text)


def test_stages_and_their_arguments():
    found = parse_dockerfile(
        b"ARG V=1\nFROM --platform=$BUILDPLATFORM base:$V AS Build\nARG V\nENV a=$V b=2\nFROM scratch\n"
    )
    build, last = found.stages
    assert (Arg(source=at(1, "ARG V=1"), names=(("V", "1"),)),) == found.global_args
    assert (build.image, build.name, build.platform) == ("base:$V", "build", "$BUILDPLATFORM")
    assert (
        Arg(source=at(3, "ARG V"), names=(("V", None),)),
        Env(source=at(4, "ENV a=$V b=2"), pairs=(("a", "$V"), ("b", "2"))),
    ) == build.instructions
    assert (last.image, last.name, last.instructions) == ("scratch", "", ())


INSTRUCTIONS = {
    "mounts, each option by one name": (
        "RUN --mount=type=cache,dst=/c,sharing=locked --mount=src=x,destination=/x,rw make",
        lambda source: Run(
            source=source,
            command=CommandLine(words=("make",), is_shell=True),
            mounts=(
                RunMount(type="cache", options=(("target", "/c"), ("sharing", "locked"))),
                RunMount(options=(("source", "x"), ("target", "/x"), ("readonly", "false"))),
            ),
        ),
    ),
    "a file whose text stands here": (
        "COPY --chmod=755 --link a <<'EOF' /x/\nhi $a\nEOF",
        lambda source: Copy(
            source=source,
            paths=("a",),
            target="/x/",
            heredocs=(Heredoc(name="EOF", text="hi $a\n", is_expanded=False),),
            chmod="755",
            link=True,
        ),
    ),
    "a download": (
        "ADD --checksum=sha256:ab --unpack=false http://localhost/x /x",
        lambda source: Copy(
            source=source,
            paths=("http://localhost/x",),
            target="/x",
            is_add=True,
            checksum="sha256:ab",
            unpack=False,
        ),
    ),
    "a healthcheck": (
        "HEALTHCHECK --interval=1m30s --retries=2 CMD curl x",
        lambda source: Healthcheck(
            source=source,
            check=HealthConfig(test=("CMD-SHELL", "curl x"), interval_seconds=90, retries=2),
        ),
    ),
    "a trigger": (
        "ONBUILD RUN <<EOF\nmake\nEOF",
        lambda source: OnBuild(source=source, instruction="RUN <<EOF\nmake\nEOF"),
    ),
}


@pytest.mark.parametrize("name", INSTRUCTIONS)
def test_instruction(name):
    text, expected = INSTRUCTIONS[name]
    found = parse_dockerfile(f"FROM scratch\n{text}\n".encode()).stages[0].instructions
    assert (expected(at(2, text.split("\n")[0], 2 + text.count("\n"))),) == found


FAULTS = {
    "RUNN a": "on line 2: unknown instruction: RUNN (did you mean RUN?)",
    "COPY --form=x a b": "on line 2: unknown flag: --form (did you mean --from?)",
    "COPY a": "on line 2: COPY requires at least two arguments, but only one was provided. "
    "Destination could not be determined",
    "COPY": "on line 2: COPY requires at least two arguments",
    "FROM a b": "on line 2: FROM requires either one or three arguments",
    "FROM a AS 1b": 'on line 2: invalid name for build stage: "1b", '
    "name can't start with a number or contain symbols",
    "ENV a": "on line 2: ENV must have two arguments",
    "ENV a=1 b": 'on line 2: Syntax error - can\'t find = in "b". Must be of the form: name=value',
    "LABEL =1": "on line 2: LABEL names can not be blank",
    "ARG": "on line 2: ARG requires at least one argument",
    "RUN --mount=type=cach,target=/x a": 'on line 2: unsupported mount type "cach" (did you mean cache?)',
    "RUN --mount=type=ssh,taget=/x a": "on line 2: unexpected key 'taget' for mount type ssh (did you mean target?)",
    "RUN --mount=x a": "on line 2: invalid field 'x' must be a key=value pair",
    "RUN --network=hots a": 'on line 2: invalid network mode "hots" (did you mean host?)',
    "COPY --link=maybe a b": "on line 2: expecting boolean value for flag link, not: maybe",
    "CMD [1]": "on line 2: when using JSON array syntax, arrays must be comprised of strings only",
    "SHELL bash": "on line 2: SHELL requires the arguments to be in JSON form",
    "HEALTHCHECK curl": 'on line 2: Unknown type "curl" in HEALTHCHECK (try CMD)',
    "HEALTHCHECK --interval=5 CMD a": "on line 2: --interval: invalid duration '5': "
    "use a number with ns, us, ms, s, m or h, such as 1m30s",
    "HEALTHCHECK CMD": "on line 2: Missing command after HEALTHCHECK CMD",
    "ONBUILD FROM a": "on line 2: FROM isn't allowed as an ONBUILD trigger",
    "ONBUILD ONBUILD RUN a": "on line 2: Chaining ONBUILD via `ONBUILD ONBUILD` isn't allowed",
    "ONBUILD RUNN a": "on line 2: unknown instruction: RUNN (did you mean RUN?)",
    "\n\nRUN <<EOF\na": "on line 4: unterminated heredoc: missing terminator 'EOF'",
}


@pytest.mark.parametrize("text", FAULTS)
def test_fault(text):
    with pytest.raises(InvalidInputError) as error:
        parse_dockerfile(f"FROM scratch\n{text}\n".encode())
    assert f"dockerfile parse error {FAULTS[text]}" == error.value.message


HEADS = {
    b"": "file with no instructions",
    b"RUN a\nFROM b": "dockerfile parse error on line 1: no build stage in current context",
    b"ARG a": "dockerfile contains no stages to build",
    b"# escape=x\nFROM a": "invalid escape token 'x' does not match ` or \\",
    b"# escape=`\n# escape=`\nFROM a": "dockerfile parse error on line 2: only one escape parser directive can be used",
    b"\x7fELF\0\0": "the Dockerfile is not a text file: it contains NUL characters",
    b"x" * 4194305: "the Dockerfile is larger than 4194304 bytes",
}


@pytest.mark.parametrize("data", HEADS, ids=HEADS.values())
def test_fault_of_a_file(data):
    with pytest.raises(InvalidInputError) as error:
        parse_dockerfile(data)
    assert HEADS[data] == error.value.message


TEXT = "FROM scratch\nRUN <<EOF\necho ü\nEOF\n"
SAVED = {
    "with a byte order mark": b"\xef\xbb\xbf" + TEXT.encode(),
    "by Windows": TEXT.replace("\n", "\r\n").encode(),
    "by PowerShell": TEXT.replace("\n", "\r\n").encode("utf-16"),
}


@pytest.mark.parametrize("how", SAVED)
def test_however_it_is_saved(how):
    assert parse_dockerfile(TEXT.encode()) == parse_dockerfile(SAVED[how])


def test_an_empty_line_after_a_continued_one_is_told():
    (warning,) = parse_dockerfile(b"FROM a\nRUN b \\\n\n  c\n").warnings
    assert (warning.rule, warning.line) == ("NoEmptyContinuation", 3)


def test_a_trigger_is_one_instruction():
    assert parse_trigger("RUN a").command.words[0] == "a"
    with pytest.raises(InvalidInputError, match="must be a single instruction"):
        parse_trigger("RUN a\nRUN b")


WARNINGS = {
    "FROM x\nCOPY --chown=1 --chown=2 a b": "--chown is specified 2 times: the last value is used",
    "# check=error=true\nFROM x": "check=error=true has no effect: build checks are not run",
}


@pytest.mark.parametrize("text", WARNINGS)
def test_warns_of_what_has_no_effect(text):
    assert [one.message for one in parse_dockerfile(text.encode()).warnings] == [WARNINGS[text]]


def test_the_last_warning_about_empty_lines_says_that_there_are_more():
    warnings = parse_dockerfile(b"FROM a\nRUN b \\" + b"\n" * 500 + b"c").warnings
    assert (len(warnings), warnings[-1].message) == (101, "and more such warnings")
