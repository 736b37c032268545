"""The manifests that the leader keeps."""

import pytest

from common.errors import SwarmdError
from common.images.oci import digest_of
from common.protocol.image_messages import MANIFEST_BYTES_MAX
from manager.images.manifests import SPARE, Manifests, read_manifest
from tests.support.known_images import blob_digest, index_body, manifest_body

BODY = manifest_body("l1", "l2")


def test_what_a_manifest_and_an_index_name() -> None:
    image = read_manifest(digest_of(BODY), BODY)
    assert image.blobs == {blob_digest(name) for name in ("config", "l1", "l2")}
    index = index_body(BODY)
    assert read_manifest(digest_of(index), index).manifests == {digest_of(BODY)}


@pytest.mark.parametrize(
    "body", [b"", b"{}", b"\xff", b"[" * 10_000, b" " * (MANIFEST_BYTES_MAX + 1)]
)
def test_what_is_none_is_refused_though_its_digest_is_right(body: bytes) -> None:
    with pytest.raises(SwarmdError):
        read_manifest(digest_of(body), body)


def test_the_cache_is_bounded_and_keeps_what_was_used_last(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("manager.images.manifests.BYTES_MAX", 3 * len(BODY) + 10)
    manifests = Manifests(lambda: 0)
    found = [
        read_manifest(digest_of(body), body)
        for body in (manifest_body("l1", f"x{number}") for number in range(4))
    ]
    for one in found[:3]:
        manifests.add(one)
        manifests.add(one)
    assert manifests.get(found[0].digest) is found[0]
    manifests.add(found[3])
    assert [manifests.get(one.digest) is one for one in found] == [True, False, True, True]


@pytest.mark.parametrize(("references", "kept"), [(0, SPARE), (10, SPARE + 20)])
def test_the_cache_does_not_grow_with_the_number_of_deploys(references, kept):
    manifests = Manifests(lambda: references)
    bodies = [manifest_body("l1", f"x{number}") for number in range(2 * SPARE)]
    for body in bodies:
        manifests.add(read_manifest(digest_of(body), body))
    assert sum(manifests.get(digest_of(body)) is not None for body in bodies) == kept
