import struct
from unittest.mock import Mock

import pytest

from worker.kernel.net.netlink_socket import (
    LIST_TRIES_MAX,
    Message,
    NetlinkSocket,
    attribute,
    attributes,
    nested,
    text,
    u32,
)


def test_attributes_are_read_as_they_were_written() -> None:
    packed = u32(4, 1500) + text(3, "eth0") + nested(18, text(1, "veth"))
    assert attributes(packed) == {
        4: struct.pack("=I", 1500),
        3: b"eth0\0",
        18: text(1, "veth"),
    }


def test_a_cut_or_senseless_attribute_ends_the_reading() -> None:
    assert attributes(attribute(1, b"abcd")[:-1]) == {}
    assert attributes(b"\0\0\0\0") == {}


def test_the_kernel_answers_and_refuses() -> None:
    ask_for_link = struct.pack("=BxHiII", 0, 0, 1, 0, 0)
    with NetlinkSocket() as kernel:
        answer = kernel.get(Message(18, ask_for_link))
        assert attributes(answer, 16)[3] == b"lo\0"
        with pytest.raises(OSError, match="No such device"):
            kernel.get(Message(18, struct.pack("=BxHiII", 0, 0, 2**31 - 1, 0, 0)))
        assert len(kernel.dump(Message(18, ask_for_link))) >= 1


@pytest.mark.parametrize("failing", range(3))
def test_a_failure_anywhere_in_a_batch_is_raised_and_no_answer_is_left(failing: int) -> None:
    good, bad = (Message(18, struct.pack("=BxHiII", 0, 0, at, 0, 0)) for at in (1, 2**31 - 1))
    with NetlinkSocket() as kernel:
        with pytest.raises(OSError, match="No such device"):
            kernel.run([bad if number == failing else good for number in range(3)])
        with pytest.raises(OSError, match="No such device"):
            kernel.get(bad)


def listed(*bodies: bytes, flags: int) -> bytes:
    """A list as the kernel gives it, with its end."""
    kinds = [16] * len(bodies) + [3]
    return b"".join(
        struct.pack("=IHHII", 16 + len(body), kind, flags, 1, 0) + body
        for kind, body in zip(kinds, (*bodies, b""), strict=True)
    )


def test_a_list_that_changes_while_it_is_read_is_asked_for_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    changed, whole = listed(b"one ", flags=0x12), listed(b"one ", b"two ", flags=0x02)
    kernel = Mock()
    monkeypatch.setattr("worker.kernel.net.netlink_socket.socket.socket", Mock(return_value=kernel))
    kernel.recv.side_effect = [changed, changed, whole]
    assert NetlinkSocket().dump(Message(18, b"")) == [b"one ", b"two "]
    kernel.recv.side_effect = [changed] * LIST_TRIES_MAX
    with pytest.raises(InterruptedError):
        NetlinkSocket().dump(Message(18, b""))
