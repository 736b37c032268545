"""Parses a Dockerfile: statements become instructions, in stages. Pure.

A fault is told in BuildKit's words, with its line, and the nearest known name where one may have been meant.
"""

import csv
import re
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from common.errors import InvalidInputError
from common.model.container_spec import HealthConfig
from common.text.numbers import digits, seconds
from common.text.warning_lists import first_warnings
from worker.build.dockerfile import instructions as of
from worker.build.dockerfile.instructions import (
    Arg,
    CommandLine,
    Copy,
    Dockerfile,
    Instruction,
    LintWarning,
    RunMount,
    Stage,
)
from worker.build.dockerfile.statements import (
    EMPTY_LINES_MAX,
    DockerfileError,
    Statement,
    Statements,
    is_heredoc,
    read_statements,
    split_words,
    string_array,
)

SOURCES_MAX: Final = 10_000
"""Of one COPY or ADD."""
FLAGS_MAX: Final = 1000
"""Of one instruction."""
_REPEATED_FLAGS: Final = ("mount", "exclude")
_STAGE_NAME: Final = re.compile(r"[a-z][a-z0-9_.-]*")
_BLANK: Final = re.compile("[\t\v\f\r ]+")
_ALIASES: Final = {"src": "source", "dst": "target", "destination": "target", "ro": "readonly"}
_WRITABLE: Final = ("rw", "readwrite")
MOUNT_OPTIONS: Final[Mapping[str, Collection[str]]] = {
    "bind": ("target", "source", "from", "readonly"),
    "cache": (
        "target",
        "source",
        "from",
        "readonly",
        "id",
        "sharing",
        "mode",
        "uid",
        "gid",
    ),
    "tmpfs": ("target", "size"),
    "secret": ("target", "source", "id", "required", "mode", "uid", "gid", "env"),
    "ssh": ("target", "id", "required", "mode", "uid", "gid"),
}
"""The options of each type of ``RUN --mount``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Given:
    """A statement, and what its instruction needs to read it."""

    statement: Statement
    flags: Mapping[str, tuple[str, ...]]
    escape: str

    @property
    def text(self) -> str:
        return self.statement.text

    @property
    def source(self) -> of.Source:
        return self.statement.source

    def fault(self, message: str) -> InvalidInputError:
        return DockerfileError(self.source.first_line, message)

    def flag(self, name: str, default: str = "") -> str:
        return self.flags[name][-1] if name in self.flags else default

    def is_set(self, name: str) -> bool:
        """Raises InvalidInputError: neither true nor false."""
        value = self.flag(name, "false").lower()
        if value not in ("", "true", "1", "false", "0"):
            raise self.fault(f"expecting boolean value for flag {name}, not: {value}")
        return value in ("", "true", "1")

    def words(self) -> list[str]:
        """The arguments: a JSON array, or words between blanks."""
        listed = self.array()
        return listed if listed is not None else [word for word in _BLANK.split(self.text) if word]

    def array(self) -> list[str] | None:
        """The arguments of an exec form; None: it is none."""
        return string_array(self.text, self.source.first_line)

    def one(self) -> str:
        if not self.text:
            raise self.fault(f"{self.statement.keyword} requires exactly one argument")
        return self.text

    def some(self) -> tuple[str, ...]:
        words = self.words()
        if not words:
            raise self.fault(f"{self.statement.keyword} requires at least one argument")
        return tuple(words)

    def command(self) -> CommandLine:
        listed = self.array()
        if listed is not None:
            return CommandLine(words=tuple(listed), is_shell=False)
        return CommandLine(words=(self.text,) if self.text else (), is_shell=True)

    def assignments(self) -> list[str]:
        """Words as ``name="a value"``: quotes stay, and keep blanks in them."""
        return split_words(self.text, self.escape)[0]


def parse_dockerfile(data: bytes) -> Dockerfile:
    """Parses a Dockerfile.

    Raises:
        InvalidInputError: "dockerfile parse error on line 2: unknown instruction: RUNN (did you mean RUN?)".
    """
    statements = read_statements(data)
    args: list[Arg] = []
    stages: list[tuple[Stage, list[Instruction]]] = []
    for statement in statements.all:
        if statement.keyword == "FROM":
            stages.append((_stage(_given(statement, statements.escape, ("platform",))), []))
            continue
        instruction = _instruction(statement, statements.escape)
        if stages:
            stages[-1][1].append(instruction)
        elif isinstance(instruction, Arg):
            args.append(instruction)
        else:
            raise DockerfileError(statement.source.first_line, "no build stage in current context")
    if not stages:
        raise InvalidInputError(
            "dockerfile contains no stages to build",
            hint="start the Dockerfile with a FROM instruction",
        )
    return Dockerfile(
        global_args=tuple(args),
        stages=tuple(replace(stage, instructions=tuple(below)) for stage, below in stages),
        escape=statements.escape,
        warnings=tuple(_warnings(statements)),
    )


def _warnings(statements: Statements) -> Iterator[LintWarning]:
    lines = statements.empty_continued_lines
    texts = first_warnings(("Empty continuation line" for _ in lines), EMPTY_LINES_MAX)
    for text, line in zip(texts, lines, strict=True):
        yield LintWarning(rule="NoEmptyContinuation", message=text, line=line)
    if "error=true" in statements.check.replace(" ", ""):
        message = "check=error=true has no effect: build checks are not run"
        yield LintWarning(rule="UnsupportedDirective", message=message, line=1)
    for statement in statements.all:
        names = Counter(flag.removeprefix("--").partition("=")[0] for flag in statement.flags)
        for name, count in names.items():
            if count > 1 and name not in _REPEATED_FLAGS:
                message = f"--{name} is specified {count} times: the last value is used"
                yield LintWarning(
                    rule="DuplicateFlag", message=message, line=statement.source.first_line
                )


def parse_instructions(text: str) -> Iterator[Instruction]:
    """Parses instructions that belong to no stage, such as the changes of ``docker commit``.

    Raises:
        InvalidInputError: one is malformed.
    """
    statements = read_statements(text.encode("utf-8", "surrogateescape"))
    return (_instruction(statement, statements.escape) for statement in statements.all)


def parse_trigger(text: str) -> Instruction:
    """Parses the instruction of an ``ONBUILD`` that stands in a base image's config.

    Raises:
        InvalidInputError: it is none, or one that cannot stand there.
    """
    statements = read_statements(text.encode("utf-8", "surrogateescape"))
    if len(statements.all) != 1:
        raise InvalidInputError(f"an ONBUILD trigger must be a single instruction: {text!r}")
    return _instruction(statements.all[0], "\\")


def _given(statement: Statement, escape: str, flags: Collection[str]) -> _Given:
    if len(statement.flags) > FLAGS_MAX:
        raise DockerfileError(statement.source.first_line, f"more than {FLAGS_MAX} flags")
    found: dict[str, tuple[str, ...]] = {}
    for flag in statement.flags:
        name, _, value = flag.removeprefix("--").partition("=")
        if name not in flags:
            raise DockerfileError(
                statement.source.first_line,
                f"unknown flag: --{name}{_meant('--' + name, ['--' + one for one in flags])}",
            )
        found[name] = (*found.get(name, ()), value)
    return _Given(statement=statement, flags=found, escape=escape)


def _meant(word: str, known: Iterable[str]) -> str:
    import difflib  # noqa: PLC0415 - only needed for errors

    near = difflib.get_close_matches(word[:100], list(known), n=1)
    return f" (did you mean {near[0]}?)" if near else ""


def _stage(given: _Given) -> Stage:
    match [word for word in _BLANK.split(given.text) if word]:
        case [image]:
            name = ""
        case [image, word, name] if word.lower() == "as":
            name = name.lower()
            if not _STAGE_NAME.fullmatch(name):
                raise given.fault(
                    f'invalid name for build stage: "{name}", '
                    "name can't start with a number or contain symbols"
                )
        case _:
            raise given.fault("FROM requires either one or three arguments")
    return Stage(source=given.source, image=image, name=name, platform=given.flag("platform"))


def _instruction(statement: Statement, escape: str) -> Instruction:
    known = _INSTRUCTIONS.get(statement.keyword)
    if known is None:
        meant = _meant(statement.keyword, ["FROM", *_INSTRUCTIONS])
        raise DockerfileError(
            statement.source.first_line, f"unknown instruction: {statement.keyword}{meant}"
        )
    flags, make = known
    instruction: Instruction = make(_given(statement, escape, flags))
    return instruction


# ------------------------------------------------------------------------------- instructions


def _arg(given: _Given) -> Arg:
    names = []
    for word in given.assignments():
        name, sign, value = word.partition("=")
        if not name:
            raise given.fault("ARG names can not be blank")
        names.append((name, value if sign else None))
    if not names:
        raise given.fault("ARG requires at least one argument")
    return Arg(source=given.source, names=tuple(names))


def _pairs(given: _Given) -> tuple[tuple[str, str], ...]:
    """``name=value …``, or the old ``name the value``."""
    keyword, words = given.statement.keyword, given.assignments()
    if not words:
        raise given.fault(f"{keyword} requires at least one argument")
    if "=" not in words[0]:
        name, *value = _BLANK.split(given.text, maxsplit=1)
        if not value:
            raise given.fault(f"{keyword} must have two arguments")
        return ((name, value[0]),)
    pairs = []
    for word in words:
        name, sign, text = word.partition("=")
        if not sign:
            raise given.fault(
                f'Syntax error - can\'t find = in "{word}". Must be of the form: name=value'
            )
        if not name:
            raise given.fault(f"{keyword} names can not be blank")
        pairs.append((name, text))
    return tuple(pairs)


def _run(given: _Given) -> of.Run:
    return of.Run(
        source=given.source,
        command=given.command(),
        mounts=tuple(_mount(given, text) for text in given.flags.get("mount", ())),
        network=_choice(given, "network", ("default", "none", "host")),
        security=_choice(given, "security", ("sandbox", "insecure")),
        heredocs=given.statement.heredocs,
    )


def _choice(given: _Given, flag: str, choices: Collection[str]) -> str:
    value = given.flag(flag)
    if value and value not in choices:
        raise given.fault(f'invalid {flag} mode "{value}"{_meant(value, choices)}')
    return value


def _mount(given: _Given, text: str) -> RunMount:
    try:
        fields = next(iter(csv.reader([text], strict=True)), [])
    except csv.Error as error:
        raise given.fault(f"failed to parse mount {text!r}: {error}") from error
    options: dict[str, str] = {}
    for field in fields:
        name, sign, value = field.partition("=")
        name = name.strip().lower()
        if name in _WRITABLE:
            name, value = "readonly", _opposite(given, name, value)
        elif not sign and name in ("ro", "readonly", "required"):
            value = "true"
        elif not sign:
            raise given.fault(f"invalid field '{field}' must be a key=value pair")
        options[_ALIASES.get(name, name)] = value
    kind = options.pop("type", "bind")
    known = MOUNT_OPTIONS.get(kind)
    if known is None:
        raise given.fault(f'unsupported mount type "{kind}"{_meant(kind, MOUNT_OPTIONS)}')
    for name in options:
        if name not in known:
            raise given.fault(f"unexpected key '{name}' for mount type {kind}{_meant(name, known)}")
    return RunMount(type=kind, options=tuple(options.items()))


def _opposite(given: _Given, name: str, value: str) -> str:
    if value.lower() not in ("", "true", "t", "1", "false", "f", "0"):
        raise given.fault(f"invalid value for {name}: {value}")
    return "true" if value.lower() in ("false", "f", "0") else "false"


def _copy(given: _Given) -> Copy:
    is_add, words = given.statement.keyword == "ADD", given.words()
    if len(words) < 2:  # noqa: PLR2004 - from and to
        raise given.fault(
            f"{given.statement.keyword} requires at least two arguments"
            + (", but only one was provided. Destination could not be determined" if words else "")
        )
    *paths, target = words
    if len(paths) > SOURCES_MAX:
        raise given.fault(f"{given.statement.keyword} has more than {SOURCES_MAX} sources")
    unpack = given.is_set("unpack") if "unpack" in given.flags else None
    return Copy(
        source=given.source,
        paths=tuple(path for path in paths if not (given.statement.heredocs and is_heredoc(path))),
        target=target,
        heredocs=given.statement.heredocs,
        is_add=is_add,
        from_=given.flag("from"),
        chown=given.flag("chown"),
        chmod=given.flag("chmod"),
        link=given.is_set("link"),
        parents=given.is_set("parents"),
        exclude=given.flags.get("exclude", ()),
        checksum=given.flag("checksum"),
        keep_git_dir=given.is_set("keep-git-dir"),
        unpack=unpack,
    )


def _healthcheck(given: _Given) -> of.Healthcheck:
    kind, *rest = _BLANK.split(given.text, maxsplit=1)
    if kind.upper() == "NONE":
        if rest or given.flags:
            raise given.fault("HEALTHCHECK NONE takes no arguments")
        return of.Healthcheck(source=given.source, check=HealthConfig(test=("NONE",)))
    if kind.upper() != "CMD":
        raise given.fault(
            f'Unknown type "{kind}" in HEALTHCHECK (try CMD)'
            if kind
            else "HEALTHCHECK requires an argument"
        )
    command = replace(given, statement=replace(given.statement, text="".join(rest))).command()
    if not command.words:
        raise given.fault("Missing command after HEALTHCHECK CMD")
    retries = digits(given.flag("retries", "0"))
    if retries is None:
        raise given.fault(f"--retries must be an integer, not {given.flag('retries')!r}")
    return of.Healthcheck(
        source=given.source,
        check=HealthConfig(
            test=("CMD-SHELL" if command.is_shell else "CMD", *command.words),
            interval_seconds=_seconds(given, "interval"),
            timeout_seconds=_seconds(given, "timeout"),
            start_period_seconds=_seconds(given, "start-period"),
            start_interval_seconds=_seconds(given, "start-interval"),
            retries=retries,
        ),
    )


def _seconds(given: _Given, flag: str) -> float:
    try:
        found = seconds(given.flag(flag, "0"))
    except ValueError as error:
        raise given.fault(f"--{flag}: {error}") from error
    if found < 0:
        raise given.fault(f"--{flag} cannot be negative")
    return found


def _shell(given: _Given) -> of.Shell:
    words = given.array()
    if not words:
        raise given.fault("SHELL requires the arguments to be in JSON form")
    return of.Shell(source=given.source, words=tuple(words))


def _onbuild(given: _Given) -> of.OnBuild:
    keyword = _BLANK.split(given.text, maxsplit=1)[0].upper()
    if not keyword:
        raise given.fault("ONBUILD requires at least one argument")
    if keyword == "ONBUILD":
        raise given.fault("Chaining ONBUILD via `ONBUILD ONBUILD` isn't allowed")
    if keyword in ("MAINTAINER", "FROM"):
        raise given.fault(f"{keyword} isn't allowed as an ONBUILD trigger")
    lines = [
        given.text,
        *(f"{heredoc.text}{heredoc.name}" for heredoc in given.statement.heredocs),
    ]
    text = "\n".join(lines)
    try:
        parse_trigger(text)
    except InvalidInputError as error:
        reason = error.reason if isinstance(error, DockerfileError) else error.message
        raise given.fault(reason) from error
    return of.OnBuild(source=given.source, instruction=text)


_COPY_FLAGS: Final = ("from", "chown", "chmod", "link", "parents", "exclude")
_ADD_FLAGS: Final = (
    "chown",
    "chmod",
    "link",
    "exclude",
    "checksum",
    "keep-git-dir",
    "unpack",
)
_HEALTH_FLAGS: Final = ("interval", "timeout", "start-period", "start-interval", "retries")
_INSTRUCTIONS: Final[Mapping[str, tuple[Collection[str], Callable[[_Given], Any]]]] = {
    "ADD": (_ADD_FLAGS, _copy),
    "ARG": ((), _arg),
    "CMD": ((), lambda given: of.Cmd(source=given.source, command=given.command())),
    "COPY": (_COPY_FLAGS, _copy),
    "ENTRYPOINT": ((), lambda given: of.Entrypoint(source=given.source, command=given.command())),
    "ENV": ((), lambda given: of.Env(source=given.source, pairs=_pairs(given))),
    "EXPOSE": ((), lambda given: of.Expose(source=given.source, ports=given.some())),
    "HEALTHCHECK": (_HEALTH_FLAGS, _healthcheck),
    "LABEL": ((), lambda given: of.Label(source=given.source, pairs=_pairs(given))),
    "MAINTAINER": ((), lambda given: of.Maintainer(source=given.source, name=given.one())),
    "ONBUILD": ((), _onbuild),
    "RUN": (("mount", "network", "security"), _run),
    "SHELL": ((), _shell),
    "STOPSIGNAL": ((), lambda given: of.StopSignal(source=given.source, signal=given.one())),
    "USER": ((), lambda given: of.User(source=given.source, user=given.one())),
    "VOLUME": ((), lambda given: of.Volume(source=given.source, paths=given.some())),
    "WORKDIR": ((), lambda given: of.Workdir(source=given.source, path=given.one())),
}
"""Flags and reader of each."""
