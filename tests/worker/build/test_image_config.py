"""The config of a built image, as Docker's programs read it."""

import json
from typing import Any

from common.images.oci import Descriptor, Platform
from worker.build.cache import Record
from worker.build.image_config import HistoryEntry, image_config, steps_of

HERE = Platform(os="linux", architecture="amd64")
LAYER = f"sha256:{'1' * 64}"
STEP = Record(key="k", description="RUN a", created_at=5.0, last_used_at=9.0, diff_id=LAYER)


def made(base: dict[str, Any], **more: Any) -> dict[str, Any]:
    given: dict[str, Any] = {
        "settings": {"Cmd": ["a"]},
        "history": (
            HistoryEntry(created_by="RUN a", created_at=5.0, has_layer=True),
            HistoryEntry(created_by="CMD a"),
        ),
        "diff_ids": [LAYER],
        "platform": HERE,
        "author": "",
        "created_at": 0.5,
        "steps": [STEP],
    }
    return json.loads(image_config(base, **{**given, **more}))


def test_says_what_has_made_each_layer() -> None:
    config = made({})
    assert [line["created_by"] for line in config["history"]] == ["RUN a", "CMD a"]
    assert [line.get("empty_layer", False) for line in config["history"]] == [False, True]
    assert config["history"][0]["created"] == "1970-01-01T00:00:05.000000000Z"
    assert (config["architecture"], config["os"], config["config"]) == (
        "amd64",
        "linux",
        {"Cmd": ["a"]},
    )


def test_goes_on_from_the_history_of_the_base() -> None:
    base = {"history": [{"created_by": "base"}], "architecture": "arm64", "author": "someone"}
    config = made(base | {"variant": "v8"}, platform=Platform(architecture="arm64"))
    assert [line["created_by"] for line in config["history"]] == ["base", "RUN a", "CMD a"]
    assert (config["architecture"], config["author"]) == ("arm64", "someone")
    assert "variant" not in config


def test_a_base_without_a_history_gets_a_line_for_each_layer() -> None:
    assert len(made({"rootfs": {"diff_ids": ["x", "y"]}})["history"]) == 4


def test_its_steps_are_found_again_if_it_has_their_layers() -> None:
    config = made({})
    blob = Descriptor(media_type="", digest="sha256:2", size=7)
    (found,) = steps_of(config, {LAYER: blob}).values()
    assert (found.key, found.diff_id, found.created_at) == ("k", LAYER, 5.0)
    assert (found.blob, found.blob_size) == ("sha256:2", 7)
    assert steps_of(config, {}) == {}
    assert steps_of({"swarmd.build.steps": [1, ["a"], "b"]}, {}) == {}
