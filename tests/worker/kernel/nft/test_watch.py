import struct
from collections.abc import Mapping

import pytest

from worker.kernel.net.netlink_socket import Received, attribute, nested, text
from worker.kernel.nft.watch import foreign_messages, is_forward_change, is_loss

NEW_RULE, DELETED_TABLE, DELETED_CHAIN, DELETED_RULE, DELETED_ELEMENT = (
    0xA00 | kind for kind in (6, 2, 5, 8, 14)
)
OURS, THEIRS = 3_464_448_076, 17_976


def told(kind: int, table: str = "swarmd", port: int = THEIRS) -> Received:
    return Received(kind, port, b"\1\0\0\0" + text(1, table))


def datagram(*sent: Received) -> bytes:
    return b"".join(
        struct.pack("=IHHII", 16 + len(one.body), one.type, 0, 0, one.port) + one.body
        for one in sent
    )


def test_every_message_of_a_foreign_transaction_is_read() -> None:
    sent = [told(NEW_RULE), told(DELETED_RULE), told(DELETED_CHAIN)]
    assert list(foreign_messages(datagram(*sent), {OURS})) == sent


CASES: Mapping[str, tuple[Received, bool]] = {
    "our table": (told(DELETED_TABLE), True),
    "a chain of ours": (told(DELETED_CHAIN), True),
    "a rule of ours": (told(DELETED_RULE), True),
    "an element of ours": (told(DELETED_ELEMENT), True),
    "a rule of ours, deleted by us": (told(DELETED_RULE, port=OURS), False),
    "a rule of another table": (told(DELETED_RULE, table="filter"), False),
    "a rule that somebody adds": (told(NEW_RULE), False),
    "nothing we know": (Received(DELETED_RULE, THEIRS, b""), False),
}


@pytest.mark.parametrize(("message", "expected"), CASES.values(), ids=CASES)
def test_a_deletion_by_others_is_a_loss(message: Received, *, expected: bool) -> None:
    assert any(map(is_loss, foreign_messages(datagram(message), {OURS}))) is expected


NEW_CHAIN = 0xA03
INPUT, FORWARD = b"\0\0\0\1", b"\0\0\0\2"


def of_chain(kind: int, name: str, hook: bytes = b"", port: int = THEIRS) -> Received:
    hooked = nested(4, attribute(1, hook)) if hook else b""
    return Received(kind, port, b"\2\0\0\0" + text(1, "filter") + text(3, name) + hooked)


def of_rule(kind: int, chain: str, port: int = THEIRS) -> Received:
    return Received(kind, port, b"\2\0\0\0" + text(1, "filter") + text(2, chain))


FORWARD_CASES: Mapping[str, tuple[Received, bool]] = {
    "a chain at the hook, or its policy": (of_chain(NEW_CHAIN, "new", FORWARD), True),
    "a chain at another hook": (of_chain(NEW_CHAIN, "new", INPUT), False),
    "a chain of a name that matters": (of_chain(NEW_CHAIN, "DOCKER-USER"), True),
    "a rule in a chain that matters": (of_rule(NEW_RULE, "FORWARD"), True),
    "one less": (of_rule(DELETED_RULE, "FORWARD"), True),
    "a rule of a port that dockerd publishes": (of_rule(NEW_RULE, "DOCKER"), False),
    "a rule of ours": (of_rule(NEW_RULE, "FORWARD", port=OURS), False),
    "an element": (told(DELETED_ELEMENT), False),
}


@pytest.mark.parametrize(("message", "expected"), FORWARD_CASES.values(), ids=FORWARD_CASES)
def test_what_changes_the_packets_that_others_forward(message: Received, *, expected: bool) -> None:
    foreign = foreign_messages(datagram(message), {OURS})
    assert any(is_forward_change(one, {"FORWARD", "DOCKER-USER"}) for one in foreign) is expected
