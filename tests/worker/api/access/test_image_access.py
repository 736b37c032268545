"""Images and registries for the roles deploy and view."""

import gzip
import json

import pytest
from aiohttp import web

from common.access.caller import ROOT, NodeScope
from common.images.reference import parse_reference
from common.images.registry_auth import AUTH_HEADER, encode_credentials
from tests.support.archives import digest, docker_archive, file, tar
from tests.support.confined_node import PRIVATE, deployer, publish
from tests.support.faulty_registry import ANN, FaultyRegistry, running
from tests.support.privileges import needs_root
from worker.api.render.redaction import redacted_step

SHOP = deployer()
LAYER = tar(file("new"))


def id_of(api, name):
    return api.node.images.catalog.id_of(parse_reference(name))


async def pull(api, caller, name, headers=None, **query):
    return await api.send(caller, "POST /images/create", None, headers, fromImage=name, **query)


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        ("shop-api", 201), ("shop_api", 201), ("docker.io/library/shop-api", 201), ("team/api", 201),
        ("bank-web", 403), ("shop", 403), ("shop-eu-web", 403), ("shop-used", 403), ("base", 403),
        ("shop-x/api", 403), ("registry.test/shop-api", 403),
    ],
)  # fmt: skip
async def test_the_target_of_a_tag_or_an_import(api, target, expected):
    scope = NodeScope(other_stacks=("shop-eu",), other_images=("shop-used",))
    caller = deployer(scope=scope, image="team/*", base_image="base")

    assert (await api.send(caller, "POST /images/shop-web:1/tag", repo=target))[0] == expected
    if expected == 403:
        assert (await api.send(caller, "POST /images/create", LAYER, fromSrc="-", repo=target))[
            0
        ] == 403
        assert (await api.send(caller, f"POST /images/{target}/push"))[0] == 403


async def test_an_id_or_a_digest_does_not_reach_another_stacks_image(api):
    image = api.node.images.catalog.listed("bank-web:1")
    await api.send(
        ROOT, "POST /images/shop-web:1/tag", repo="bank-web", tag="1"
    )  # it has no name now

    for name in (
        image.id,
        image.id[7:19],
        f"shop-web@{image.id}",
        f"shop-web@{image.stored.manifest}",
    ):
        assert (await api.send(ROOT, f"GET /images/{name}/json"))[0] == 200
        for request in (
            "GET /images/%s/json",
            "GET /images/%s/get",
            "POST /images/%s/tag",
            "DELETE /images/%s",
        ):
            assert (await api.send(SHOP, request % name, repo="shop-copy"))[0] == 404, (
                request % name
            )


async def test_a_shared_image_shows_and_loses_only_the_callers_names(api):
    image_id = id_of(api, "shop-web:1")
    await api.send(ROOT, f"POST /images/{image_id}/tag", repo="bank-copy")

    for request in (
        f"GET /images/{image_id[7:19]}/json",
        "GET /images/shop-web/get",
        "GET /images/json",
    ):
        status, text = await api.send(SHOP, request)
        assert (status, "shop-web:1" in text, "bank" in text) == (200, True, False)
    assert (await api.send(SHOP, f"DELETE /images/{image_id}", force="1"))[0] == 200
    assert (id_of(api, "shop-web:1"), id_of(api, "bank-copy")) == ("", image_id)


async def test_a_base_image_can_be_read_but_not_removed(api):
    caller = deployer(base_image="bank-web")

    assert (await api.send(caller, "GET /images/bank-web:1/json"))[0] == 200
    for name in ("bank-web:1", id_of(api, "bank-web:1")):
        assert (await api.send(caller, f"DELETE /images/{name}", force="1"))[0] == 403


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
@needs_root
async def test_a_load_checks_every_tag(api, pack):
    before = id_of(api, "bank-web:1")
    for tags in (["shop-new:1", "bank-web:1"], []):
        archive = pack(docker_archive([LAYER], tags=tags))
        assert (await api.send(SHOP, "POST /images/load", archive))[0] == 403
    assert (id_of(api, "shop-new:1"), id_of(api, "bank-web:1")) == ("", before)

    own = tar(file("content", b"shop-content"))
    archive = pack(docker_archive([own, LAYER], tags=["shop-new:1"]))
    assert "Loaded image: shop-new:1" in (await api.send(SHOP, "POST /images/load", archive))[1]


@needs_root
async def test_a_load_cannot_claim_a_layer_by_its_digest(api):
    wanted = digest(tar(file("content", b"bank-content")))
    archive = docker_archive([LAYER], tags=["shop-new:1"], diff_ids=[wanted])

    assert "error" in (await api.send(SHOP, "POST /images/load", archive))[1]
    assert not id_of(api, "shop-new:1")


@needs_root
async def test_a_public_image_can_be_pulled_inspected_and_tagged(api):
    image_id, name = publish(api.registry, "1"), f"{api.registry.address}/tool:1"

    assert "Downloaded newer image" in (await pull(api, SHOP, name))[1]
    assert json.loads((await api.send(SHOP, f"GET /images/{name}/json"))[1])["RepoTags"] == [name]
    assert (await api.send(SHOP, f"GET /distribution/{name}/json"))[0] == 200
    assert (await api.send(SHOP, f"POST /images/{name}/tag", repo="shop-tool"))[0] == 201
    assert id_of(api, "shop-tool") == image_id


@needs_root
async def test_a_cached_private_image_needs_the_registrys_consent(api):
    publish(api.registry, "1")
    api.registry.auth, name = "basic", f"{api.registry.address}/private"
    login = {AUTH_HEADER: encode_credentials(ANN)}
    assert "Downloaded newer image" in (await pull(api, deployer("bank"), f"{name}:1", login))[1]
    [pinned] = api.node.images.catalog.listed(f"{name}:1").digests

    for reference in (f"{name}:1", str(pinned)):
        assert (await pull(api, SHOP, reference))[0] == 404
        assert (await api.send(SHOP, f"GET /images/{reference}/get"))[0] == 404
        assert (await api.send(SHOP, f"POST /images/{reference}/tag", repo="shop-x"))[0] == 404


@pytest.mark.parametrize("caller", [SHOP, deployer(base_image="bank-web")])
async def test_a_pull_does_not_replace_a_built_tag(api, caller):
    publish(api.registry, "1")
    before = id_of(api, "bank-web:1")

    assert (await pull(api, caller, "bank-web:1"))[0] == 403
    assert id_of(api, "bank-web:1") == before


async def test_a_pull_does_not_move_a_shared_tag_to_another_platform(api):
    publish(api.registry, "1")

    assert (await pull(api, SHOP, "tool:1", platform="linux/s390x"))[0] == 403


@needs_root
async def test_a_registry_on_the_node_needs_a_grant_that_names_it(api):
    async with running(FaultyRegistry(PRIVATE)) as private:
        publish(private, "1")
        name = f"{private.address}/tool"
        await api.send(ROOT, "POST /images/shop-web:1/tag", repo=name, tag="own")
        for caller in (SHOP, deployer(image="*")):
            assert (await pull(api, caller, f"{name}:1"))[0] == 403
            assert (await api.send(caller, f"GET /distribution/{name}:1/json"))[0] == 403
            assert (await api.send(caller, "POST /auth", {"serveraddress": private.address}))[
                0
            ] == 403
            assert "Pushed" not in (await api.send(caller, f"POST /images/{name}/push"))[1]
        assert not private.requests

        granted = deployer(image=f"{private.address}/*")
        assert "Downloaded newer image" in (await pull(api, granted, f"{name}:1"))[1]
        assert "Pushed" in (await api.send(granted, f"POST /images/{name}/push", tag="own"))[1]


async def test_a_registry_cannot_redirect_to_the_node(api):
    async with running(FaultyRegistry(PRIVATE)) as private:

        async def redirect(request):
            raise web.HTTPTemporaryRedirect(f"{private.url}{request.path}")

        api.registry.instead("HEAD", "/manifests/", redirect)
        status, text = await pull(api, SHOP, f"{api.registry.address}/tool:1")

        assert (status, "Permission denied" in text) == (503, True)
        assert not private.requests


@needs_root
async def test_the_nodes_registry_credentials_are_used_only_with_a_grant(api):
    publish(api.registry, "1")
    with (api.node.root / "certs.d/docker.io/hosts.toml").open("a") as hosts:
        hosts.write('[header]\nX-Key = "of the node"\n')

    await pull(api, SHOP, "team/tool:1")
    assert {"X-Key" in one.headers for one in api.registry.requests} == {False}
    await pull(api, deployer(base_image="team/tool"), "team/tool:1")
    assert "X-Key" in api.registry.requests[-1].headers


@pytest.mark.parametrize(
    ("step", "shown"),
    [
        ("RUN |1 TOKEN=secret /bin/sh -c make # buildkit", "RUN"),
        ("ENV TOKEN=secret", "ENV"),
        ("/bin/sh -c #(nop)  ARG TOKEN=secret", "ARG"),
        ("|1 TOKEN=secret /bin/sh -c make", ""),
    ],
)
def test_view_sees_only_the_keywords_of_a_history(step, shown):
    assert redacted_step({"CreatedBy": step}) == {"CreatedBy": shown}
