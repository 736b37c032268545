"""The text of each container's /etc/hosts and /etc/resolv.conf. Pure."""

from collections.abc import Sequence
from typing import Final

from common.model.container_spec import ContainerSpec, DnsConfig
from worker.dns.server import ADDRESS as NAME_SERVER
from worker.network.attachment import Sandbox

HOST_GATEWAY: Final = "host-gateway"
"""In place of an address: the host's own, whichever host that is."""
_LOCAL4 = ("127.0.0.1\tlocalhost",)
_LOCAL6 = (
    "::1\tlocalhost ip6-localhost ip6-loopback",
    "fe00::\tip6-localnet",
    "ff00::\tip6-mcastprefix",
    "ff02::1\tip6-allnodes",
    "ff02::2\tip6-allrouters",
)


def hosts_text(
    spec: ContainerSpec,
    *,
    hostname: str,
    addresses: Sequence[str],
    host_address: str,
    has_ipv6: bool = True,
) -> str:
    """/etc/hosts: loopback names, the spec's extra hosts, and the container's own addresses.

    The spec's text is one that ``check_etc_text`` accepts, as for ``resolv_conf_text``.
    """
    extra = [_hosts_line(line, host_address) for line in spec.hosts]
    own = [f"{address}\t{_with_short_name(hostname)}" for address in addresses]
    return "\n".join([*_LOCAL4, *(_LOCAL6 if has_ipv6 else ()), *extra, *own]) + "\n"


def host_network_hosts_text(spec: ContainerSpec, host_text: str, *, host_address: str) -> str:
    """/etc/hosts on the host's network: the host's file, then the spec's extra hosts."""
    if spec.hosts and host_text and not host_text.endswith("\n"):
        host_text += "\n"
    return host_text + "".join(f"{_hosts_line(line, host_address)}\n" for line in spec.hosts)


def updated_hosts_text(current: str, *, before: str, after: str) -> str:
    """``current`` with the lines changed that differ between two generated texts. The container's own edits stay."""
    old, new = before.split("\n"), after.split("\n")
    removed = set(old) - set(new)
    kept = [line for line in current.removesuffix("\n").split("\n") if line not in removed]
    known = {*old, *kept}
    return "\n".join([*kept, *(line for line in new if line not in known)]) + "\n"


def _hosts_line(line: str, host_address: str) -> str:
    address, *names = line.split(maxsplit=1) or [""]
    return "\t".join([host_address if address == HOST_GATEWAY else address, *names])


def _with_short_name(hostname: str) -> str:
    short, dot, _ = hostname.partition(".")
    return f"{hostname} {short}" if dot else hostname


def resolv_conf_text(wanted: DnsConfig | None, sandbox: Sandbox | None, host_text: str) -> str:
    """/etc/resolv.conf: the container's own name server, if its network has one, which forwards to the spec's.

    Else what the spec says, else what the network says. On the host's network it is the host's file, in which the
    spec replaces nameservers, search domains and options separately.
    """
    dns = wanted or DnsConfig()
    if sandbox is None:
        return _with_overrides(host_text, dns)
    options: Sequence[str] = dns.options
    nameservers: Sequence[str] = dns.nameservers or sandbox.nameservers
    if sandbox.has_name_server:
        nameservers = (NAME_SERVER,)
        if not any(option.startswith("ndots:") for option in options):
            options = (*options, "ndots:0")
    return "\n".join(_resolver_lines(nameservers, dns.search or sandbox.search, options)) + "\n"


def _with_overrides(host_text: str, dns: DnsConfig) -> str:
    given = {
        "nameserver": dns.nameservers,
        "search": dns.search,
        "domain": dns.search,
        "options": dns.options,
    }
    if not any(given.values()):
        return host_text
    kept = [line for line in host_text.splitlines() if not given.get("".join(line.split()[:1]))]
    return "\n".join([*kept, *_resolver_lines(dns.nameservers, dns.search, dns.options)]) + "\n"


def _resolver_lines(
    nameservers: Sequence[str], search: Sequence[str], options: Sequence[str]
) -> list[str]:
    lines = [f"nameserver {address}" for address in nameservers]
    if search and tuple(search) != (".",):
        lines.append(f"search {' '.join(search)}")
    if options:
        lines.append(f"options {' '.join(options)}")
    return lines
