"""Which image a name means, where no registry says it."""

import pytest

from common.errors import ConflictError
from common.images.reference import parse_reference
from common.protocol.image_messages import HeldImage
from manager.images.names import NamedImage, image_named
from tests.support.known_images import made, pulled

APP = parse_reference("app:1")


def on_manager(held: HeldImage, node: str = "m1") -> NamedImage:
    return NamedImage(held=held, node=node, is_manager=True)


def on_worker(held: HeldImage, node: str = "w1") -> NamedImage:
    return NamedImage(held=held, node=node, is_manager=False)


OLD, NEW = made("app:1", "old"), made("app:1", "new")
OLD_COPY = pulled("app:1", "old", is_local=True)
FROM_REGISTRY = pulled("app:1", "official")


@pytest.mark.parametrize(
    ("found", "meant"),
    [
        pytest.param([on_worker(NEW)], NEW, id="loaded on a worker"),
        pytest.param([on_worker(NEW), on_worker(NEW, "w2")], NEW, id="the same on two"),
        pytest.param([on_manager(NEW), on_worker(OLD)], NEW, id="a manager's before a worker's"),
        pytest.param(
            [on_manager(NEW), on_manager(OLD_COPY, "m2"), on_worker(OLD_COPY)],
            NEW,
            id="loaded anew on a manager, while others still have the last one",
        ),
        pytest.param(
            [on_worker(NEW), on_worker(OLD_COPY, "w2")],
            NEW,
            id="loaded anew on a worker, while other workers still have the last one",
        ),
        pytest.param(
            [on_manager(FROM_REGISTRY), on_worker(NEW)],
            FROM_REGISTRY,
            id="no worker takes the name of a registry's image that a manager has",
        ),
        pytest.param([on_worker(OLD_COPY)], OLD_COPY, id="only a copy is left"),
        pytest.param([], None, id="none"),
    ],
)
def test_the_image_that_a_name_means(found: list[NamedImage], meant: HeldImage | None) -> None:
    assert image_named(APP, found) == meant


@pytest.mark.parametrize(
    "found",
    [
        pytest.param([on_manager(NEW), on_manager(OLD, "m2")], id="two managers"),
        pytest.param([on_worker(NEW), on_worker(OLD, "w2")], id="two workers"),
        pytest.param(
            [on_worker(NEW), on_manager(OLD_COPY)], id="a worker against what managers got"
        ),
        pytest.param(
            [on_worker(NEW), on_worker(FROM_REGISTRY, "w2")],
            id="a worker against what others have from a registry",
        ),
    ],
)
def test_a_name_that_nodes_use_for_different_images_means_none(found: list[NamedImage]) -> None:
    with pytest.raises(ConflictError, match=r"app:1 is image \w{12} on node m?w?\d, but") as error:
        image_named(APP, found)
    assert "give it a unique tag" in (error.value.hint or "")


def test_an_image_without_layers_that_others_could_get_does_not_count() -> None:
    unpacked_only = HeldImage(id=NEW.id, manifest="", names=NEW.names)
    assert image_named(APP, [on_manager(unpacked_only), on_worker(OLD)]) == OLD


def test_a_tag_given_to_a_registrys_image_was_given_there() -> None:
    tagged = HeldImage(
        id=FROM_REGISTRY.id,
        manifest=FROM_REGISTRY.manifest,
        names=(*(name.replace("app", "other") for name in FROM_REGISTRY.names), str(APP)),
    )
    assert image_named(APP, [on_manager(tagged), on_manager(OLD_COPY, "m2")]) == tagged
