"""The rules that clamp TCP to the path MTU."""

from worker.network.overlay.mss_clamp import TABLE, clamp_commands


def test_both_directions_are_clamped_by_the_headers_of_the_ip_version() -> None:
    commands = clamp_commands({"10.0.1.2": 1350, "fd00::2": 1350, "10.0.1.3": 1350})
    assert [line.partition(" clamp ")[2] for line in commands.splitlines() if "maxseg" in line] == [
        "ip saddr { 10.0.1.2, 10.0.1.3 } tcp option maxseg size set 1310",
        "ip daddr { 10.0.1.2, 10.0.1.3 } tcp option maxseg size set 1310",
        "ip6 saddr { fd00::2 } tcp option maxseg size set 1290",
        "ip6 daddr { fd00::2 } tcp option maxseg size set 1290",
    ]


def test_a_network_without_narrow_paths_has_no_table() -> None:
    assert clamp_commands({}).endswith(f"delete table {TABLE}")
