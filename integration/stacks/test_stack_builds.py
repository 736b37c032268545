"""Services whose images are built: by ``compose up`` and ``build``, and by ``stack deploy`` if they have no other."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from integration.conftest import make_swarm
from integration.support.host import Host

SHOP = """
name: shop
services:
  web:
    build:
      context: .
      args: {RELEASE: "${V:-1}"}
      secrets: [token]
      additional_contexts: {files: "service:files"}
    ports: ["8080:80"]
    deploy: {update_config: {monitor: 100ms}}
  files:
    build: {dockerfile_inline: "FROM hello:1\\nRUN mkdir -p /made && echo from files >/made/page\\n"}
secrets: {token: {file: ./token}}
"""
DOCKERFILE = """\
FROM hello:1
ARG RELEASE
COPY --from=files /made/page /page
RUN --mount=type=secret,id=token cat /run/secrets/token >>/page
ENV VERSION=built-$RELEASE
"""


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    made = make_swarm()
    yield made
    made.remove()


@pytest.fixture
def file(tmp_path: Path) -> str:
    (tmp_path / "compose.yaml").write_text(SHOP)
    (tmp_path / "Dockerfile").write_text(DOCKERFILE)
    (tmp_path / "token").write_text("and a secret")
    return str(tmp_path / "compose.yaml")


def test_compose_builds_what_is_missing_and_again_when_it_is_asked_to(
    host: Host, file: str, tmp_path: Path
) -> None:
    compose = ("compose", "-f", file)
    host.ctl(*compose, "up", "-d")
    assert "Hello from version built-1" in host.page()
    page = host.ctl("exec", "shop_web.1", "/bin/busybox", "cat", "/page").stdout
    assert page == "from files\nand a secret"
    (tmp_path / ".env").write_text("V=2\n")
    host.ctl(*compose, "up", "-d")
    assert "built-1" in host.page()
    host.ctl(*compose, "up", "-d", "--build")
    assert "built-2" in host.page()
    assert host.ctl(*compose, "build", "--quiet", "files").stdout == "Built shop-files\n"
    host.ctl(*compose, "down")


def test_a_stack_builds_images_that_have_no_name(host: Host, file: str, tmp_path: Path) -> None:
    Path(file).write_text(SHOP.replace("name: shop", "name: mall"))  # images are named after it
    deploy = ("stack", "deploy", "-c", file, "mall")
    (tmp_path / ".env").write_text("V=3\n")
    host.ctl(*deploy, "--build")
    assert "built-3" in host.page()
    assert "No changes" in host.ctl(*deploy).stdout
    assert host.ctl("stack", "plan", "-c", file, "mall").stdout == "No changes.\n"
    template = host.engine.get("/services/mall_web")["Spec"]["TaskTemplate"]
    assert "mall-web:latest@sha256:" in template["ContainerSpec"]["Image"], (
        "it is the same on all nodes"
    )
    assert not template.get("Placement", {}).get("Constraints")
    (tmp_path / "Dockerfile").write_text("FROM hello:1\nRUN exit 3\n")
    failed = host.ctl(*deploy, "--build", check=False)
    assert (failed.returncode, "exit 3" in failed.stderr) == (1, True)
    assert "built-3" in host.page()
    host.ctl("stack", "rm", "mall")
