"""Names and keys of repositories. Stored backups depend on them."""

import hashlib
import hmac

import pytest

from common.errors import InvalidInputError
from common.restic import layout


def test_the_derivation_of_a_key_never_changes() -> None:
    salt = b"swarmd backup volume keys v1"
    root = hashlib.scrypt(b"secret", salt=salt, n=32768, r=8, p=2, maxmem=2**26, dklen=32)
    key = layout.volume_key(layout.derive_root_key("secret"), "db-1")
    assert key == hmac.new(root, b"db-1", "sha256").hexdigest()
    assert key != layout.volume_key(root, "db-2")


def test_series_names_are_readable_safe_and_distinct() -> None:
    assert (
        layout.series_name("db", "shop.1")
        == "db.shop.1-" + hashlib.sha256(b"db\0shop.1").hexdigest()[:16]
    )
    pairs = [
        ("a.b", "c"),
        ("a", "b.c"),
        ("a.b.c", ""),
        ("../x", "/"),
        ("x" * 255, "1"),
        ("x" * 255, "2"),
    ]
    names = {layout.series_name(*pair) for pair in pairs}
    assert len(names) == len(pairs)
    for name in names:
        assert layout.volume_repository("/r", name, "k", {}).location == f"/r/volume-{name}"


@pytest.mark.parametrize("series", ["", "..", "../state", "a/b", "a\n"])
def test_a_series_cannot_leave_its_directory(series) -> None:
    with pytest.raises(InvalidInputError):
        layout.volume_repository("/r", series, "k", {})


@pytest.mark.parametrize(
    ("location", "expected"),
    [
        ("/srv/backup/", "/srv/backup/state"),
        ("s3:https://s3.example.com/swarm", "s3:https://s3.example.com/swarm/state"),
        ("gs:bucket", "gs:bucket:/state"),
        ("azure:container:/", "azure:container:/state"),
        ("b2:bucket:swarm", "b2:bucket:swarm/state"),
    ],
)
def test_the_state_is_below_the_location(location, expected) -> None:
    repository = layout.state_repository(location, "secret", {"AWS_SECRET_ACCESS_KEY": "secret"})
    assert repository.location == expected
    assert "secret" not in repr(repository)


@pytest.mark.parametrize(
    "data", [b"p w", b"p w\n", b"p w\r\n", b"\xef\xbb\xbfp w\r\n", "p w\r\n".encode("utf-16")]
)
def test_a_password_is_read_as_restic_reads_its_file(data) -> None:
    assert layout.parse_password(data) == "p w"


@pytest.mark.parametrize("data", [b"", b" \n", b"a\0b", b"\x80\x81", b"x" * 5000])
def test_an_unusable_password_is_refused(data) -> None:
    with pytest.raises(InvalidInputError, match="backup password"):
        layout.parse_password(data)
