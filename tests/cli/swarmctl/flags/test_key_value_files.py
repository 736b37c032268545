"""Env and label files: docker's client gives the same for each of them."""

from pathlib import Path

import pytest

from cli.swarmctl.flags.key_value_files import FILE_BYTES_MAX, read_env_files, read_label_files
from common.errors import InvalidInputError
from tests.cli.swarmctl.conftest import Run
from tests.support.unix_api import Answer, UnixApi

READ = {
    "plain lines": (b"A=1\nB=2\n", ["A=1", "B=2"]),
    "no end of the last line": (b"A=1", ["A=1"]),
    "Windows' ends of lines": (b"A=1\r\nB=2\r\n", ["A=1", "B=2"]),
    "a byte-order mark": (b"\xef\xbb\xbfA=1\n", ["A=1"]),
    "a comment after a byte-order mark": (b"\xef\xbb\xbf# hi\nA=1\n", ["A=1"]),
    "comments and empty lines": (b"\n  \n#x\n  # y\nA=1 #2\n", ["A=1 #2"]),
    "blanks before a name": (b" \tA=1\n", ["A=1"]),
    "blanks of a value": (b"A= two  \n", ["A= two  "]),
    "quotes": (b"A='x'\nB=\"y z\"\n", ["A='x'", 'B="y z"']),
    "what other programs take for an end of a line": (
        "A=a\fb\vc\x85d\u2028e\rf\n".encode(),
        ["A=a\fb\vc\x85d\u2028e\rf"],
    ),
    "names alone": (b"HERE\nNOWHERE\nEMPTY=\n", ["HERE=ours", "EMPTY="]),
    "an empty file": (b"", []),
}


@pytest.mark.parametrize(("content", "expected"), READ.values(), ids=READ)
def test_reads_variables(tmp_path: Path, content: bytes, expected: list[str]) -> None:
    file = tmp_path / "env"
    file.write_bytes(content)
    assert read_env_files([str(file)], {"HERE": "ours", "EMPTY": "no"}) == expected


def test_labels_may_be_names_alone(tmp_path: Path) -> None:
    (tmp_path / "a").write_bytes(b"x.y\nz= 1 \n")
    (tmp_path / "b").write_bytes(b"z=2\n")
    assert read_label_files([f"{tmp_path}/a", f"{tmp_path}/b"]) == ["x.y", "z= 1 ", "z=2"]


REFUSED = {
    "a line for a shell": (b"A=1\nexport G=4\n", "variable 'export G' contains whitespaces"),
    "a blank after the name": (b"A =1\n", "variable 'A ' contains whitespaces"),
    "no name": (b"=1\n", "no variable name on line '=1'"),
    "PowerShell's encoding": ("\ufeffA=1\n".encode("utf-16-le"), "is UTF-16: save it as UTF-8"),
    "that without its mark": ("A=1\n".encode("utf-16-le"), "line 1 contains a NUL byte"),
    "Latin-1": (b"OK=1\nA=\xe9\n", "line 2 is not valid UTF-8"),
    "too much": (b"#" * (FILE_BYTES_MAX + 1), "larger than"),
}


@pytest.mark.parametrize(("content", "says"), REFUSED.values(), ids=REFUSED)
def test_refuses(tmp_path: Path, content: bytes, says: str) -> None:
    file = tmp_path / "env"
    file.write_bytes(content)
    with pytest.raises(InvalidInputError) as error:
        read_env_files([str(file)], {})
    assert str(error.value).startswith(f"invalid env file ({file}): ")
    assert says in str(error.value)


COMMANDS = {
    "run": ("run -d {} hello:1", "POST /containers/create", 125),
    "create": ("create {} hello:1", "POST /containers/create", 1),
    "exec": ("exec -d {} web true", "POST /containers/web/exec", 1),
    "service create": (
        "service create -d --no-resolve-image {} hello:1", "POST /services/create", 1,
    ),
}  # fmt: skip


@pytest.mark.parametrize("name", COMMANDS)
def test_all_commands_read_them_alike(api: UnixApi, run: Run, tmp_path: Path, name: str) -> None:
    command, asked, refused = COMMANDS[name]
    api.answer("POST /containers/create", Answer(status=201, body={"Id": "c"}))
    api.answer("POST /containers/c/start", Answer(status=204))
    api.answer("GET /containers/web/json", {"Id": "web"})
    api.answer("POST /containers/web/exec", Answer(status=201, body={"Id": "e"}))
    api.answer("POST /exec/e/start", Answer(status=200))
    api.answer("POST /services/create", Answer(status=201, body={"ID": "s"}))
    file = tmp_path / "env"
    file.write_bytes("\ufeffA=1\r\nA= 2 \r\nB=x\x85y".encode())
    assert run(*command.format(f"--env-file={file} -e C=3").split())[0] == 0
    body = api.sent(asked).json
    spec = body["TaskTemplate"]["ContainerSpec"] if "TaskTemplate" in body else body
    assert spec["Env"][-3:] == ["A= 2 ", "B=x\x85y", "C=3"]

    file.write_bytes(b"export A=1\n")
    for path, says in {file: "contains whitespaces", tmp_path / "none": "No such file"}.items():
        code, _, err = run(*command.format(f"--env-file={path}").split())
        assert (code, f"invalid env file ({path}): " in err, says in err) == (refused, True, True)
