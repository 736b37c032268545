from pathlib import Path

import pytest

from common.errors import SystemFailureError
from worker.network import sysctls

CONF = "net/ipv4/conf"
FORMER = {
    "net/ipv4/ip_forward": "0",
    f"{CONF}/all/accept_redirects": "1",
    f"{CONF}/all/forwarding": "0",
    f"{CONF}/default/forwarding": "0",
    f"{CONF}/eth0/forwarding": "1",
}


@pytest.fixture
def root(tmp_path: Path) -> Path:
    for name, value in FORMER.items():
        path = tmp_path / "sys" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{value}\n")
    return tmp_path / "sys"


def values(root: Path) -> dict[str, str]:
    return {name: (root / name).read_text().strip() for name in FORMER}


def test_what_was_is_recorded_and_put_back(root: Path, tmp_path: Path) -> None:
    record = tmp_path / "network/sysctls.json"
    sysctls.enable_forwarding(record, root)
    assert values(root) == FORMER | {"net/ipv4/ip_forward": "1"}
    # The kernel changes the others by itself.
    (root / CONF / "all/accept_redirects").write_text("0\n")
    sysctls.restore(record, root)
    assert values(root) == FORMER
    assert not record.exists()


@pytest.mark.parametrize(("mode", "expected"), [("0", ["960", "1"]), ("2", ["48", "2"])])
def test_mtu_probing_is_enabled_only_if_it_is_off(
    root: Path, mode: str, expected: list[str]
) -> None:
    floor, probing = settings = [root / name for name in sysctls.BLACK_HOLE_DETECTION]
    floor.write_text("48")
    probing.write_text(mode)
    sysctls.detect_black_holes(root / "record", root)
    assert [path.read_text().strip() for path in settings] == expected
    sysctls.restore(root / "record", root)
    assert [path.read_text().strip() for path in settings] == ["48", mode]


def test_a_second_start_keeps_the_first_record(root: Path, tmp_path: Path) -> None:
    record = tmp_path / "sysctls.json"
    sysctls.enable_forwarding(record, root)
    (root / CONF / "eth0/forwarding").write_text("0\n")
    (root / "net/ipv4/ip_forward").write_text("0\n")  # someone else's doing
    sysctls.enable_forwarding(record, root)
    sysctls.restore(record, root)
    assert values(root) == FORMER


def test_where_the_host_forwards_already_nothing_is_touched(root: Path, tmp_path: Path) -> None:
    (root / "net/ipv4/ip_forward").write_text("1\n")
    record = tmp_path / "sysctls.json"
    sysctls.enable_forwarding(record, root)
    assert not record.exists()
    sysctls.restore(record, root)
    assert values(root) == FORMER | {"net/ipv4/ip_forward": "1"}


def test_how_the_host_was_before_is_known_until_it_is_restored(root: Path, tmp_path: Path) -> None:
    record = tmp_path / "sysctls.json"
    assert sysctls.before(record, root) is None
    sysctls.enable_forwarding(record, root)
    was = sysctls.FormerForwarding(routing=("eth0",))
    assert sysctls.before(record, root) == was
    sysctls.enable_forwarding(record, root)
    assert sysctls.before(record, root) == was
    sysctls.restore(record, root)
    assert sysctls.before(record, root) is None


def test_a_host_that_is_a_router_since_its_last_boot_stays_one(root: Path, tmp_path: Path) -> None:
    record, boot = tmp_path / "sysctls.json", root / "kernel/random/boot_id"
    boot.parent.mkdir(parents=True)
    boot.write_text("first\n")
    sysctls.enable_forwarding(record, root)
    boot.write_text("second\n")  # and ip_forward is 1 by the host's own files
    sysctls.enable_forwarding(record, root)
    assert sysctls.before(record, root) is None
    sysctls.restore(record, root)
    assert (root / "net/ipv4/ip_forward").read_text().strip() == "1"
    assert not record.exists()


def test_stray_packets_are_followed_until_it_is_put_back(root: Path, tmp_path: Path) -> None:
    record, setting = tmp_path / "tracking.json", root / sysctls.CONNTRACK_LIBERAL
    sysctls.accept_out_of_window_packets(record, root)
    assert not record.exists()  # nothing is tracked on this host
    setting.parent.mkdir(parents=True)
    for former, is_recorded in (("0", True), ("1", False)):
        setting.write_text(f"{former}\n")
        sysctls.accept_out_of_window_packets(record, root)
        assert (setting.read_text().strip(), record.exists()) == ("1", is_recorded)
        sysctls.restore(record, root)
        assert setting.read_text().strip() == former


def test_an_interface_that_is_gone_is_passed_over(root: Path, tmp_path: Path) -> None:
    record = tmp_path / "sysctls.json"
    sysctls.enable_forwarding(record, root)
    (root / CONF / "eth0/forwarding").unlink()
    sysctls.restore(record, root)
    assert (root / "net/ipv4/ip_forward").read_text().strip() == "0"


CONF6 = "net/ipv6/conf"


def test_ipv6_is_forwarded_and_routers_are_heeded_as_before(tmp_path: Path) -> None:
    root, record = tmp_path / "sys", tmp_path / "sysctls6.json"
    former = {
        f"{CONF6}/all/forwarding": "0",
        f"{CONF6}/eth0/forwarding": "0",
        f"{CONF6}/eth0/accept_ra": "1",
        f"{CONF6}/eth1/forwarding": "0",
        f"{CONF6}/eth1/accept_ra": "0",
    }
    for name, value in former.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{value}\n")
    sysctls.enable_forwarding6(record, root)
    sysctls.enable_forwarding6(record, root)
    told = {name: (root / name).read_text().strip() for name in former}
    assert told == former | {f"{CONF6}/all/forwarding": "1", f"{CONF6}/eth0/accept_ra": "2"}
    assert sysctls.before(record, root) == sysctls.FormerForwarding(others=("eth0", "eth1"))
    sysctls.restore(record, root)
    assert {name: (root / name).read_text().strip() for name in former} == former


def test_a_kernel_without_ipv6_is_said_to_be_so(tmp_path: Path) -> None:
    with pytest.raises(SystemFailureError, match="IPv6 is not available"):
        sysctls.enable_forwarding6(tmp_path / "record", tmp_path)


@pytest.mark.parametrize(("former", "raised"), [("10", "512"), ("2048", "2048")])
def test_datagram_queues_are_lengthened_until_the_teardown(root, tmp_path, former, raised):
    setting, record = root / sysctls.DATAGRAM_QUEUE, tmp_path / "record.json"
    setting.parent.mkdir(parents=True)
    setting.write_text(f"{former}\n")
    sysctls.lengthen_datagram_queues(record, root)
    assert setting.read_text() == f"{raised}\n"
    sysctls.restore(record, root)
    assert setting.read_text() == f"{former}\n"
