"""A host whose kernel has no IPv6: everything works with IPv4 alone, and what needs IPv6 says why it cannot be."""

from collections.abc import Iterator

import pytest

from integration.conftest import make_host
from integration.support.host import ADDRESS, NOT_PULLED, Host, wait_for


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    made = make_host(program=("-m", "integration.support.without_ipv6"))
    try:
        made.init()
        made.import_hello("1")
        yield made
    finally:
        made.remove()


def test_a_service_is_published_and_found_by_name(host: Host) -> None:
    host.ctl("network", "create", "-d", "overlay", "--attachable", "app")
    host.ctl(
        "service", "create", "--name", "web", "--network", "app", "-p", "8080:80", *NOT_PULLED, "hello:1"
    )  # fmt: skip
    wait_for(
        "the page",
        lambda: "Hello" in host.from_client("curl", "-s", "-m", "5", f"{ADDRESS}:8080").stdout,
    )
    assert "Hello" in host.inside("curl", "-s", "-m", "5", "127.0.0.1:8080").stdout
    page = host.ctl(
        "run", "--rm", "--network", "app", "hello:1", "/bin/busybox", "wget", "-qO-", "http://web/"
    ).stdout
    assert "Hello" in page
    hosts = host.ctl("run", "--rm", "hello:1", "/bin/busybox", "cat", "/etc/hosts").stdout
    assert "::" not in hosts


def test_a_port_of_a_container_is_published_on_ipv4(host: Host) -> None:
    host.ctl("run", "-d", "--name", "one", "-p", "8081:80", "hello:1")
    assert host.ctl("port", "one").stdout.strip() == "80/tcp -> 0.0.0.0:8081"
    wait_for("the page", lambda: "Hello" in host.inside("curl", "-s", "127.0.0.1:8081").stdout)
    host.ctl("rm", "--force", "one")


def test_a_network_with_ipv6_says_why_it_cannot_be(host: Host) -> None:
    done = host.ctl("network", "create", "--ipv6", "--subnet", "fd00:9::/64", "six", check=False)
    assert "IPv6 is not available in this host's kernel" in done.stderr
    assert "six" not in host.ctl("network", "ls").stdout
