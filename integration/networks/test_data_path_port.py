"""Where another swarm of the host, as Docker's own, has the port of VXLAN."""

from integration.support.host import Host


def test_init_says_that_the_port_is_taken_and_goes_on_with_another(bare_host: Host) -> None:
    _make_vxlan(bare_host)
    refused = bare_host.ctl("swarm", "init", "--advertise-addr", bare_host.address, check=False)
    assert refused.returncode == 1
    assert "UDP port 4789, needed for overlay networks, is already in use" in refused.stderr
    assert "--data-path-port 4790" in refused.stderr
    bare_host.ctl(
        "swarm", "init", "--advertise-addr", bare_host.address, "--data-path-port", "4790"
    )
    bare_host.import_hello("1")
    bare_host.create_hello()
    bare_host.inside("ip", "link", "delete", "others")


def _make_vxlan(host: Host) -> None:
    host.inside(
        "ip", "link", "add", "others", "type", "vxlan", "id", "4096", "dstport", "4789", "local", host.address
    )  # fmt: skip
    host.inside("ip", "link", "set", "others", "up")
