"""``swarmctl access trust`` and ``access login`` against the API port and a mock issuer, and the example pipelines."""

import asyncio
import io
import re
import shlex
from pathlib import Path

import pytest
import yaml

from cli.swarmctl.access.credential_file import decode, encode
from cli.swarmctl.main import main
from cli.swarmctl.parser import bind, split
from tests.support.api_port import free_port, open_port
from tests.support.mock_issuer import DISCOVERY, GITLAB, mock_issuer

EXAMPLES = Path(__file__).parents[4] / "examples" / "pipelines"
PREVIEWS = Path(__file__).parents[4] / "examples" / "previews"
RULE = "ci --repository-id 42 --branch main --role deploy --stack shop"
LOGIN = "access login --connection swarm.tar -o ci.tar"


@pytest.fixture
async def port(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name in ("ACTIONS_ID_TOKEN_REQUEST_URL", "SWARM_ID_TOKEN", "SWARM_CONNECTION"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("no_proxy", "*")
    async with open_port(tmp_path) as made:
        monkeypatch.setenv("SWARM_HOST", f"tcp://127.0.0.1:{made.swarm.client.port}")
        yield made


@pytest.fixture
def issuer(port):
    with mock_issuer(port.swarm.clock.now) as made:
        yield made


@pytest.fixture
def swarmctl(capsys):
    def run(line):
        with pytest.raises(SystemExit) as ended:
            main(line.split())
        return ended.value.code, "".join(capsys.readouterr())

    return lambda line: asyncio.to_thread(run, line)


async def test_a_github_job_logs_in(port, issuer, swarmctl, monkeypatch):
    create = f"access trust create {RULE} --provider github --issuer {issuer.url} -o swarm.tar"
    created = f"Created trust rule ci for tokens with the audience swarmd:{port.cluster.id}\n"
    assert await swarmctl(create) == (0, created)
    assert decode(Path("swarm.tar").read_bytes()).key == b""
    code, output = await swarmctl(LOGIN)
    assert (code, "id-token: write" in output) == (1, True)

    for name, value in issuer.github_environment.items():
        monkeypatch.setenv(name, value)
    assert await swarmctl(LOGIN) == (0, "Logged in as ci until 2023-11-14T23:13:20Z\n")
    assert Path("ci.tar").stat().st_mode & 0o777 == 0o600
    whoami = "--access ci.tar access whoami --format {{.Claims.actor}}"
    assert await swarmctl(whoami) == (0, "anna\n")
    assert await swarmctl("access trust ls --format {{.Name}}:{{.Logins}}") == (0, "ci:1\n")
    assert await swarmctl("access trust inspect ci --format {{.Spec.Branch}}") == (0, "main\n")

    monkeypatch.setenv("ACTIONS_ID_TOKEN_REQUEST_TOKEN", "of-another-job")
    code, output = await swarmctl(LOGIN)
    assert (code, "from GitHub: status 404" in output) == (1, True)
    assert await swarmctl("access trust rm ci") == (0, "ci\n")
    assert "was revoked" in (await swarmctl(whoami))[1]


async def test_a_gitlab_job_logs_in_once(issuer, swarmctl, monkeypatch):
    await swarmctl(
        f"access trust create {RULE} --provider gitlab --issuer {issuer.url} --audience a"
    )
    assert await swarmctl("access trust export ci --base64 -o swarm.txt") == (0, "")
    monkeypatch.setenv("SWARM_CONNECTION", Path("swarm.txt").read_text())
    token = issuer.token("a", GITLAB)
    monkeypatch.setenv("SWARM_ID_TOKEN", token)
    assert (await swarmctl("access login -o ci.tar"))[0] == 0
    before = Path("ci.tar").read_bytes()
    for piped, message in ((token + "\n", "already been used"), ("hunter2", "STDIN does not")):
        monkeypatch.setattr("sys.stdin", io.StringIO(piped))
        code, output = await swarmctl("access login --token-stdin -o ci.tar")
        assert (code, message in output, piped.strip() in output) == (1, True, False)
    assert Path("ci.tar").read_bytes() == before


async def test_a_login_tries_each_manager(port, issuer, swarmctl, monkeypatch):
    await swarmctl(
        f"access trust create {RULE} --provider github --issuer {issuer.url} -o swarm.tar"
    )
    file = decode(Path("swarm.tar").read_bytes())
    file = file._replace(addresses=(f"127.0.0.1:{free_port()}", *file.addresses))
    Path("swarm.tar").write_bytes(encode(file))
    monkeypatch.setenv("SWARM_ID_TOKEN", issuer.token(file.audience))
    discovery, issuer.responses[DISCOVERY] = issuer.responses[DISCOVERY], 500
    code, output = await swarmctl(LOGIN)
    assert (code, output.count("cannot fetch the signing keys")) == (1, 2)
    assert not Path("ci.tar").exists()
    issuer.responses[DISCOVERY] = discovery
    port.swarm.clock.skip(10)
    assert (await swarmctl(LOGIN))[0] == 0


async def test_no_rule_is_created_without_a_repository_or_its_file(port, swarmctl):
    create = "access trust create ci --provider github --branch main --role view"
    for flags, message in (
        ("", "needs a repository id"),
        ("--repository-id 42 -o missing/swarm.tar", "cannot write"),
    ):
        code, output = await swarmctl(f"{create} {flags}")
        assert (code, message in output) == (1, True)
    assert not port.swarm.store.state.trust_rules


@pytest.mark.parametrize(
    "example",
    [*sorted(EXAMPLES.iterdir()), PREVIEWS / "README.md", PREVIEWS / "github.yml"],
    ids=lambda path: f"{path.parent.name}/{path.name}",
)
def test_the_command_lines_of_an_example_parse(example):
    text = example.read_text()
    assert example.suffix == ".md" or isinstance(yaml.safe_load(text), dict)
    lines = re.findall(r"^ *(?:- |run: )?swarmctl (.*)", text.replace("\\\n", ""), re.MULTILINE)
    assert lines
    for line in lines:
        levels = split(shlex.split(line))
        assert not levels[-1].command.subcommands, line
        for level in levels:
            bind(level)
