"""The installed programs under the oldest and the newest Python: a smoke test, and their entry points."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from cli.lab.programs import inside
from integration.support.host import REPOSITORY, TODAY, Host, Release, wait_for
from integration.support.links import run
from integration.support.registries import Registry, running

NEWEST = REPOSITORY / ".venv/newest/bin/python"
"""test.sh installs it from conda-forge, with an editable install of swarmd."""


@pytest.fixture(params=[Path(sys.executable), NEWEST], ids=["default", "newest"])
def python(request: pytest.FixtureRequest) -> Path:
    if not request.param.exists():
        pytest.skip("the newest Python is not installed")
    return request.param


@pytest.fixture
def node(python: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    host = Host(f"swarmd-py{os.getpid()}", tmp_path_factory.mktemp("py"))
    host.release = Release(python=str(python))
    try:
        host.start()
        yield host
    except BaseException:
        host.erase()
        raise
    host.remove()


def test_build_push_pull_service_and_exec(node: Host, tmp_path: Path) -> None:
    node.init()
    node.import_hello("1")
    (tmp_path / "context").mkdir()
    (tmp_path / "context/text").write_text("copied")
    (tmp_path / "context/Dockerfile").write_text(
        "FROM hello:1\nCOPY text /\nRUN echo ' and built' >>/text\nENV VERSION=built\n"
    )
    with running(Registry(tmp_path / "registry", enter=inside(node.name))) as registry:
        image = registry.name("smoke:1")
        node.ctl("build", "-t", image, str(tmp_path / "context"))
        node.ctl("push", image)
        assert "VERSION=built" in registry.config("smoke:1")["config"]["Env"]
        node.ctl("image", "rm", image)
        node.ctl("builder", "prune", "-af")
        node.ctl("pull", image)
        assert any(one.is_blob and one.method == "GET" for one in registry.requests())
        node.ctl("secret", "create", "word", "-", text="hidden")
        node.ctl("service", "create", "-q", "--name=web", "--secret=word", "-p", "8080:80", image)
    assert "version built" in wait_for("the page", lambda: node.page(check=False))
    output = node.ctl("exec", "web.1", "cat", "/text", "/run/secrets/word").stdout
    assert output == "copied and built\nhidden"
    _check_that_a_foreign_image_is_rejected(node, tmp_path / "context")
    assert "Traceback" not in node.log.read_text()


def _check_that_a_foreign_image_is_rejected(node: Host, context: Path) -> None:
    (context / "Dockerfile").write_text('FROM scratch\nCOPY text /\nCMD ["/text"]\n')
    node.ctl("build", "--platform", "linux/s390x", "-t", "foreign:1", str(context))
    node.ctl("service", "create", "-d", "--no-resolve-image", "--name=foreign", "foreign:1")
    statuses = wait_for(
        "an error",
        lambda: [one["Status"] for one in node.tasks("foreign") if one["Status"].get("Err")],
    )
    assert statuses[0]["State"] == "rejected"
    assert "image foreign:1 is for linux/s390x, but this node is linux/" in statuses[0]["Err"]


@pytest.mark.parametrize("program", ["swarmctl", "swarmd"])
def test_a_project_on_the_python_path_does_not_replace_our_packages(
    python: Path, program: str, tmp_path: Path
) -> None:
    for package in ("cli", "common", "manager", "worker", "yaml"):
        (tmp_path / package).mkdir()
        (tmp_path / package / "__init__.py").write_text("raise SystemExit('foreign code')\n")
    environment = TODAY.environment | {"PYTHONPATH": "."}
    done = run(python.with_name(program), "--help", cwd=tmp_path, env=environment)
    assert "usage" in done.stdout.lower()
