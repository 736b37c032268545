from ipaddress import ip_network

from common.network.host_routes import HOST_ROUTES_MAX
from worker.network.host_routes import most_important


def test_default_and_special_routes_are_not_reported():
    ignored = "0.0.0.0/0 0.0.0.0/1 127.0.0.0/8 250.0.0.0/24 169.254.0.0/17 fe80::/64 ff00::/8"
    kept = (ip_network("10.0.0.0/8"), ip_network("fd00::/64"))
    assert most_important([*map(ip_network, ignored.split()), *kept, *kept]) == kept


def test_of_too_many_routes_the_wide_private_ones_are_reported():
    wide = ip_network("10.9.0.0/16")
    many = [*ip_network("11.0.0.0/8").subnets(7), *ip_network("10.0.0.0/24").subnets(8)]
    found = most_important([*many, wide])
    assert (found[0], len(found)) == (wide, HOST_ROUTES_MAX)
