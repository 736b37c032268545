"""A container's hosts and resolv.conf."""

from dataclasses import replace

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from common.errors import InvalidInputError
from common.model.container_spec import ContainerSpec, DnsConfig
from common.network.etc_text import check_etc_text
from worker.containers.etc_files import host_network_hosts_text, hosts_text, resolv_conf_text
from worker.network.attachment import Attachment, Sandbox
from worker.network.builtin import BRIDGE_ID

HOST = "nameserver 127.0.0.53\n"
GIVEN = DnsConfig(nameservers=("192.0.2.9",), search=("mine",), options=("ndots:2",))


def sandbox(*network_ids: str) -> Sandbox:
    attachments = tuple(Attachment(network_id=network_id) for network_id in network_ids)
    return Sandbox(
        namespace="/n",
        attachment=attachments[0],
        nameservers=("192.0.2.53",),
        search=("example",),
        attachments=attachments,
    )


CASES = {
    "without a network it is the host's": (None, None, HOST),
    "without a network, but as told": (
        GIVEN,
        None,
        "nameserver 192.0.2.9\nsearch mine\noptions ndots:2\n",
    ),
    "on the default bridge the host's servers are asked": (
        None,
        sandbox(BRIDGE_ID),
        "nameserver 192.0.2.53\nsearch example\n",
    ),
    "its own one is where it could reach none of those": (
        None,
        replace(sandbox(BRIDGE_ID), nameservers=()),
        "nameserver 127.0.0.11\nsearch example\noptions ndots:0\n",
    ),
    "elsewhere its own one is": (
        None,
        sandbox("n1", BRIDGE_ID),
        "nameserver 127.0.0.11\nsearch example\noptions ndots:0\n",
    ),
    "which asks those that it was given": (
        GIVEN,
        sandbox("n1"),
        "nameserver 127.0.0.11\nsearch mine\noptions ndots:2\n",
    ),
    "other options stay": (
        DnsConfig(options=("timeout:1",)),
        sandbox("n1"),
        "nameserver 127.0.0.11\nsearch example\noptions timeout:1 ndots:0\n",
    ),
}


@pytest.mark.parametrize(("dns", "at", "text"), CASES.values(), ids=CASES.keys())
def test_a_resolv_conf(dns: DnsConfig | None, at: Sandbox | None, text: str) -> None:
    assert resolv_conf_text(dns, at, HOST) == text


def test_hosts_has_the_specs_lines_with_the_hosts_address_where_it_is_meant() -> None:
    lines = ("192.0.2.7 db db.example", "host-gateway host.docker.internal", "odd", "")
    text = hosts_text(
        ContainerSpec(hosts=lines),
        hostname="web.example",
        addresses=["10.0.1.5"],
        host_address="172.17.0.1",
    )
    assert text.splitlines()[6:] == [
        "192.0.2.7\tdb db.example",
        "172.17.0.1\thost.docker.internal",
        "odd",
        "",
        "10.0.1.5\tweb.example web",
    ]


def test_hosts_names_no_address_of_ipv6_where_the_kernel_has_none() -> None:
    text = hosts_text(
        ContainerSpec(), hostname="web", addresses=["10.0.1.5"], host_address="", has_ipv6=False
    )
    assert text == "127.0.0.1\tlocalhost\n10.0.1.5\tweb\n"


REFUSED = {
    "a newline in the hostname": (ContainerSpec(hostname="a\n192.0.2.1 bank"), "invalid hostname"),
    "a long hostname": (ContainerSpec(hostname="ü" * 33), "invalid hostname"),
    "a comment": (ContainerSpec(hostname="#a"), "invalid hostname"),
    "a newline in a host": (ContainerSpec(hosts=("192.0.2.1 a\n192.0.2.2 b",)), "add-host"),
    "a newline in an option": (
        ContainerSpec(dns_config=DnsConfig(options=("ndots:1\nnameserver 192.0.2.1",))),
        "invalid DNS option",
    ),
    "a newline in a domain": (
        ContainerSpec(dns_config=DnsConfig(search=("a\nnameserver 192.0.2.1",))),
        "is not a valid domain",
    ),
    "another separator of lines": (
        ContainerSpec(dns_config=DnsConfig(nameservers=("192.0.2.1\u2028",))),
        "is not an ip address",
    ),
}


@pytest.mark.parametrize(("spec", "message"), REFUSED.values(), ids=REFUSED)
def test_refuses_what_would_be_read_as_something_else(spec: ContainerSpec, message: str) -> None:
    with pytest.raises(InvalidInputError, match=message):
        check_etc_text(spec)


HARMLESS = st.text("ab.:1-ü", max_size=8)
TEXT = HARMLESS | HARMLESS | st.text(st.sampled_from("a \t\n\r\v#;\x85\u2028") | st.characters())
TEXTS = st.lists(TEXT, max_size=2).map(tuple)


@given(hostname=TEXT, domainname=TEXT, hosts=TEXTS)
def test_hosts_says_what_was_given_and_nothing_else(
    hostname: str, domainname: str, hosts: tuple[str, ...]
) -> None:
    spec = ContainerSpec(hostname=hostname, hosts=hosts)
    try:
        check_etc_text(spec, domainname=domainname)
    except InvalidInputError:
        return
    name = ".".join(filter(None, (hostname or "web", domainname)))
    text = hosts_text(spec, hostname=name, addresses=["10.0.1.5"], host_address="172.17.0.1")
    *given_lines, own = [line.split() for line in text.splitlines()[6:]]
    assert given_lines == [line.split() for line in hosts]
    assert own[:2] == ["10.0.1.5", name]


@given(dns=st.builds(DnsConfig, nameservers=TEXTS, search=TEXTS, options=TEXTS))
@example(dns=DnsConfig(search=(".",)))  # as in Docker, no search domain: the file has no settings
def test_resolv_conf_says_what_was_given_and_nothing_else(dns: DnsConfig) -> None:
    try:
        check_etc_text(ContainerSpec(dns_config=dns))
    except InvalidInputError:
        return
    read: dict[str, list[str]] = {"nameserver": [], "search": [], "options": []}
    for line in filter(None, resolv_conf_text(dns, None, "").splitlines()):
        kind, *words = line.split()
        read[kind] += words
    if " ".join(dns.nameservers).strip():  # else it is the host's
        assert read["nameserver"] == " ".join(dns.nameservers).split()
        assert read["search"] in (" ".join(dns.search).split(), [])
        assert read["options"] == " ".join(dns.options).split()


def test_on_the_hosts_network_extra_hosts_follow_the_hosts_file() -> None:
    spec = ContainerSpec(hosts=("host-gateway gw",))
    text = host_network_hosts_text(spec, "192.0.2.7 nas", host_address="10.0.0.1")
    assert text == "192.0.2.7 nas\n10.0.0.1\tgw\n"


OVERRIDES = {
    DnsConfig(search=("mine",)): "nameserver 127.0.0.53\noptions edns0\nsearch mine\n",
    DnsConfig(search=(".",)): "nameserver 127.0.0.53\noptions edns0\n",
    DnsConfig(options=("ndots:2",)): "nameserver 127.0.0.53\ndomain lan\noptions ndots:2\n",
    DnsConfig(nameservers=("192.0.2.9",)): "domain lan\noptions edns0\nnameserver 192.0.2.9\n",
}


@pytest.mark.parametrize("dns", OVERRIDES)
def test_on_the_hosts_network_each_dns_setting_replaces_only_its_own_lines(dns: DnsConfig) -> None:
    assert resolv_conf_text(dns, None, f"{HOST}domain lan\noptions edns0\n") == OVERRIDES[dns]
