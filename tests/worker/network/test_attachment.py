from dataclasses import replace

import pytest

from worker.network.attachment import Attachment, default_gateway

WEB = Attachment(network="web", network_id="w", gateway="10.1.0.1")
DATA = Attachment(network="data", network_id="d", gateway="10.2.0.1", gateway6="fd00::1")
INNER = Attachment(network="a", network_id="i")

CASES: dict[str, tuple[list[Attachment], dict[str, int], int, str]] = {
    "of several, the first by name": ([WEB, DATA], {}, 4, "data"),
    "or whose priority is highest": ([WEB, DATA], {"w": 1}, 4, "web"),
    "a negative priority loses to the default": ([WEB, DATA], {"d": -1}, 4, "web"),
    "only those with a gateway": ([INNER, WEB], {"i": 9}, 4, "web"),
    "IPv6 goes its own way": ([WEB, DATA], {"w": 1}, 6, "data"),
    "there may be none": ([INNER], {}, 4, ""),
}


@pytest.mark.parametrize(("places", "priorities", "version", "expected"), CASES.values(), ids=CASES)
def test_which_network_leads_out(
    places: list[Attachment], priorities: dict[str, int], version: int, expected: str
) -> None:
    ranked = [
        replace(place, gateway_priority=priorities.get(place.network_id, 0)) for place in places
    ]
    way = default_gateway(ranked, version)
    assert (way.network if way else "") == expected
