"""The settings of routes: their flags of ``swarm update``, and ``route settings``."""

import base64
import sys
from collections.abc import Callable, Mapping
from typing import Any, Final

from cli.swarmctl.client import current_client
from cli.swarmctl.commands.route import PATH, supported
from cli.swarmctl.errors import failure, wrong_usage
from cli.swarmctl.flags.declaration import command, option, repeatable, switch
from cli.swarmctl.flags.list_flags import INSPECT_FORMAT
from cli.swarmctl.output.display import echo
from cli.swarmctl.output.table import show_objects, show_warnings
from common.text.wording import and_more, named

FILE_BYTES_MAX: Final = 64 * 1024
_SETTINGS: Final = f"{PATH}/settings"
_LISTS: Final = {
    "route_constraint_add": "AddConstraints",
    "route_constraint_rm": "RemoveConstraints",
    "route_trusted_proxy_add": "AddTrustedProxies",
    "route_trusted_proxy_rm": "RemoveTrustedProxies",
    "route_proxy_protocol_add": "AddProxyProtocolPeers",
    "route_proxy_protocol_rm": "RemoveProxyProtocolPeers",
}
_SINCE_0_4_0: Final = frozenset(
    {"AddProxyProtocolPeers", "RemoveProxyProtocolPeers", "Compression"}
)
"""An earlier swarmd would ignore these fields."""


def _or_reset(word: str) -> Callable[[str], str]:
    """An empty value, as from a variable that is not set, must not reset a setting."""

    def read(text: str) -> str:
        if not text:
            raise ValueError(f"the value is empty: use {word} to reset it")
        return "" if text == word else text

    return read


ROUTE_FLAGS: Final = (
    option(
        "--acme-email ADDRESS",
        "Order certificates for routes with this contact, accepting the CA's terms; none turns it off",
        read=_or_reset("none"),
    ),
    option(
        "--acme-directory URL",
        "ACME directory of the CA; default is Let's Encrypt",
        read=_or_reset("default"),
    ),
    option(
        "--acme-ca FILE",
        "CA certificates to verify the ACME directory with; none uses the system's",
        read=_or_reset("none"),
    ),
    option(
        "--acme-eab-kid ID",
        "Key ID of an external account binding; none removes it",
        read=_or_reset("none"),
    ),
    option("--acme-eab-hmac-file FILE", "File with the HMAC key of that binding; - reads STDIN"),
    option(
        "--dns-provider NAME",
        "Answer ACME challenges through this DNS provider, as wildcards need; none turns it off",
        read=_or_reset("none"),
    ),
    option("--dns-secret SECRET", "Secret with the DNS provider's options", completes="secret"),
    switch(
        "--dns-records",
        "Keep the A and AAAA records of routes at the routers' addresses; shows its plan first",
        default=None,
    ),
    switch("-y --yes", "Turn --dns-records on without a prompt for confirmation"),
    repeatable("--route-constraint-add CONSTRAINT", "Serve routes only on nodes that satisfy this"),
    repeatable("--route-constraint-rm CONSTRAINT", "Remove a constraint for routers"),
    repeatable("--route-trusted-proxy-add CIDR", "Trust the X-Forwarded-* headers of this proxy"),
    repeatable("--route-trusted-proxy-rm CIDR", "Remove a trusted proxy"),
    repeatable(
        "--route-proxy-protocol-add CIDR", "Require the PROXY protocol from this load balancer"
    ),
    repeatable("--route-proxy-protocol-rm CIDR", "Stop requiring the PROXY protocol from it"),
    switch("--route-access-log", "Log each request to a route", default=None),
    switch("--route-compression", "Compress the responses of routes", default=None),
)


def read_file(path: str) -> bytes:
    """A small file, or STDIN for ``-``."""
    name = "STDIN" if path == "-" else path
    try:
        if path == "-":
            data = sys.stdin.buffer.read(FILE_BYTES_MAX + 1)
        else:
            with open(path, "rb") as file:  # noqa: PTH123 - pathlib is slow to load
                data = file.read(FILE_BYTES_MAX + 1)
    except OSError as error:
        raise failure(f"cannot read {name}: {error.strerror}") from None
    if not data:
        raise failure(f"{name} is empty")
    if len(data) > FILE_BYTES_MAX:
        raise failure(f"{name} is larger than {FILE_BYTES_MAX} bytes")
    return data


def route_settings(given: Mapping[str, Any]) -> dict[str, Any]:
    """The request that changes the settings; empty if none of its flags is given."""
    ca_file, hmac_file = given["acme_ca"], given["acme_eab_hmac_file"]
    if bool(given["acme_eab_kid"]) != (hmac_file is not None):
        raise wrong_usage("--acme-eab-kid and --acme-eab-hmac-file must be given together")
    acme = {
        "Email": given["acme_email"],
        "Directory": given["acme_directory"],
        "CA": ca_file and base64.b64encode(read_file(ca_file)).decode(),
        "EABKeyID": given["acme_eab_kid"],
        "EABHMAC": hmac_file and _text(read_file(hmac_file)),
    }
    body = {field: list(given[name]) or None for name, field in _LISTS.items()}
    switches = {"AccessLog": given["route_access_log"], "Compression": given["route_compression"]}
    dns = {field: given[f"dns_{field.lower()}"] for field in ("Provider", "Secret", "Records")}
    if dns["Provider"] == "" and (dns["Secret"] or dns["Records"]):
        raise wrong_usage("--dns-provider none excludes --dns-secret and --dns-records")
    return _given(body | switches | {"ACME": _given(acme) or None, "DNS": _given(dns) or None})


def update_route_settings(body: Mapping[str, Any], *, yes: bool) -> None:
    """Sends the request of ``route_settings``. Records are turned on only after their plan was shown."""
    dns = body.get("DNS", {})
    if dns.get("Records"):
        from cli.swarmctl.commands.route_dns import confirm_records  # noqa: PLC0415 - only for this flag

        if account := {field: value for field, value in dns.items() if field != "Records"}:
            _send({**body, "DNS": account})  # the plan needs the provider
            body = {"DNS": {"Records": True}}
        confirm_records(yes=yes)
    _send(body)


def _send(body: Mapping[str, Any]) -> None:
    with supported():
        if body.keys() & _SINCE_0_4_0 and "Compression" not in current_client().get(_SETTINGS):
            raise failure(
                "this swarmd has neither compression nor the PROXY protocol: upgrade it to 0.4.0 or later"
            )
        if "DNS" in body and "DNS" not in current_client().get(_SETTINGS):
            raise failure("this swarmd has no DNS providers: upgrade it to 0.4.0 or later")
        stored = current_client().post(_SETTINGS, body)
    show_warnings(stored)
    if "ACME" in body and stored["ACME"]["Email"]:
        echo(f"Certificates are ordered from {stored['ACME']['Directory']}.")
    elif body.get("ACME", {}).get("Email") == "":
        echo("ACME is off. Its certificates are served until they expire.")
    if stored.get("DNSCheck"):
        _show_dns_check(stored["DNS"]["Provider"], stored["DNSCheck"])
    elif body.get("DNS", {}).get("Provider") == "":
        echo("The DNS provider is off. Certificates are ordered by HTTP-01, which needs port 80.")
    elif body.get("DNS", {}).get("Records") is False:
        echo("DNS records are off. The existing ones remain, and no longer follow the routers.")


def _show_dns_check(provider: str, check: Mapping[str, list[str]]) -> None:
    if not any(check.values()):
        echo(
            f"No route exists yet. The credentials for {provider} are first tried with the first route."
        )
    if zones := check["Zones"]:
        echo(f"DNS-01 through {provider} is available in {named('zone', zones)}.")
    if names := [one for one in check["ForeignNames"] if not one.startswith("*.")]:
        echo(f"HTTP-01 is still used for {and_more(names)}.")
    if names := check["UncheckedNames"]:
        echo(f"The credentials could not be verified for {and_more(names)}.")


@command(INSPECT_FORMAT)
def settings(format_: str | None) -> None:
    """Show the settings of routers, ACME and DNS, which `swarm update` changes."""
    with supported():
        show_objects([current_client().get(_SETTINGS)], format_=format_, pretty=_pretty)


def _text(data: bytes) -> str:
    is_utf16 = data.startswith((b"\xff\xfe", b"\xfe\xff"))  # as PowerShell writes
    return data.decode("utf-16" if is_utf16 else "utf-8-sig", "replace")


def _given(body: Mapping[str, Any]) -> dict[str, Any]:
    return {field: value for field, value in body.items() if value is not None}


def _pretty(stored: dict[str, Any]) -> str:
    acme = stored["ACME"]
    lines = {
        "Routers": ", ".join(stored["Constraints"]) or "all nodes",
        "Trusted proxies": ", ".join(stored["TrustedProxies"]) or "none",
        "Access log": "on" if stored["AccessLog"] else "off",
        "ACME email": acme["Email"] or "none (ACME is off)",
        "ACME directory": acme["Directory"],
        "ACME CA": "custom" if acme["CA"] else "the system's",
        "ACME EAB key ID": acme["EABKeyID"] or "none",
    }
    if "Compression" in stored:  # since 0.4.0
        lines |= {
            "Compression": "on" if stored["Compression"] else "off",
            "PROXY protocol": ", ".join(stored["ProxyProtocolPeers"]) or "none",
            "Router subnet": stored["RouterSubnet"],
        }
    if (dns := stored.get("DNS")) and dns["Provider"]:  # since 0.4.0
        lines |= {
            "DNS provider": dns["Provider"],
            "DNS secret": dns["Secret"] or "none",
            "DNS records": "on" if dns["Records"] else "off",
        }
    return "\n".join(f"{name + ':':<18}{value}" for name, value in lines.items())
