"""Images between a real registry, skopeo and swarmd: what one has written the others read, by the same digests."""

import gzip
import hashlib
import io
import json
import os
import signal
import subprocess
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import docker
import pytest

from integration.conftest import lone_host
from integration.support.host import CLIENT_ADDRESS, Host, wait_for
from integration.support.image_layouts import OWN, Layout
from integration.support.links import inside
from integration.support.registries import PORT, Registry, User, running
from integration.support.stalling_proxy import stalling_proxy
from integration.support.walk import bytes_below
from tests.support.archives import directory, entry, file, symlink, tar

SAYS = "cat /etc/version; ls /data"
"""What containers of the image do: its upper layers are seen, and what they have taken away is not."""
SAID = "version 1\nkept\n"
MIB = 1 << 20
UNAUTHORIZED = "unauthorized: authentication required"
SCHEMA_2 = ("--format", "v2s2")


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    with lone_host() as made:
        yield made


@pytest.fixture(scope="module")
def hub(host: Host) -> Iterator[Registry]:
    """Plain HTTP on the host's loopback, where its swarmd finds what has no registry in its name."""
    with running(Registry(host.directory / "hub", enter=inside(host.name), port=PORT)) as registry:
        yield registry


@pytest.fixture(scope="module")
def private(host: Host) -> Iterator[Registry]:
    """Another host's, with TLS by an authority of its own, for one user."""
    place = host.directory / "private"
    made = Registry(place, CLIENT_ADDRESS, enter=inside(host.client), port=PORT, user=User())
    with running(made) as registry:
        registry.introduce(host)
        yield registry


@pytest.fixture(scope="module")
def layout(tmp_path_factory: pytest.TempPathFactory) -> Layout:
    busybox = Path("/bin/busybox").read_bytes()
    applets = (symlink(f"bin/{name}", "busybox") for name in ("sh", "cat", "ls", "sleep"))
    layers = [
        tar(directory("bin"), entry("bin/busybox", data=busybox), *applets),
        tar(directory("etc"), file("etc/version", b"old\n"), directory("data"), file("data/gone")),
        tar(file("etc/version", b"version 1\n"), file("data/.wh.gone", b""), file("data/kept")),
    ]
    config = {"Cmd": ["/bin/sh", "-c", SAYS], "Labels": {"made-by": "tests"}}
    made = Layout(tmp_path_factory.mktemp("layout") / "images")
    image = made.image(layers, config=config)
    made.name(image, "gzip")
    made.name(made.image(layers, config=config, compression="zstd"), "zstd")
    other = made.image(layers, config=config, architecture="s390x")
    made.name(made.index(other, image, made.attestation(image)), "index")
    return made


def forget(host: Host, *images: str) -> None:
    """Removes images, so that the next pull fetches their layers."""
    host.docker("rmi", "-f", *images)


@pytest.fixture(autouse=True)
def images_are_gone_again(host: Host) -> Iterator[None]:
    """Each test finds no image but hello:1."""
    yield
    ours = host.docker("image", "inspect", "-f", "{{.Id}}", "hello:1").stdout
    left = set(host.docker("image", "ls", "-aq", "--no-trunc").stdout.split()) - {ours.strip()}
    if left:
        forget(host, *left)


def repo_digests(host: Host, image: str) -> list[str]:
    shown = host.docker("image", "inspect", "-f", "{{json .RepoDigests}}", image).stdout
    digests: list[str] = json.loads(shown)
    return digests


def own_digest(registry: Registry, image: str) -> str:
    """Of the manifest for this machine, where a name leads to an index."""
    manifests = registry.manifest(image).get("manifests", ())
    ours = [item["digest"] for item in manifests if item["platform"]["architecture"] == OWN]
    return ours[0] if ours else registry.digest(image)


def files_of(registry: Registry, image: str, target: Path) -> set[str]:
    """Has skopeo fetch an image, holds its layers against its config, and gives the names of the files in them."""
    registry.skopeo("copy", "-q", f"docker://{registry.name(image)}", f"dir:{target}")

    def blob(descriptor: dict[str, str]) -> bytes:
        return (target / descriptor["digest"].removeprefix("sha256:")).read_bytes()

    manifest = json.loads((target / "manifest.json").read_text())
    layers = [gzip.decompress(blob(layer)) for layer in manifest["layers"]]
    diff_ids = [f"sha256:{hashlib.sha256(layer).hexdigest()}" for layer in layers]
    assert diff_ids == json.loads(blob(manifest["config"]))["rootfs"]["diff_ids"]
    names: set[str] = set()
    for layer in layers:
        with tarfile.open(fileobj=io.BytesIO(layer)) as archive:
            names.update(name.removeprefix("./") for name in archive.getnames())
    return names


# ------------------------------------------------------------------------ what skopeo has written

FORMATS = {
    "layers of gzip": ("gzip", ()),
    "layers of zstd": ("zstd", ()),
    "Docker's schema 2": ("gzip", SCHEMA_2),
    "an index of two platforms and an attestation": ("index", ()),
}


@pytest.mark.parametrize(("made", "options"), FORMATS.values(), ids=FORMATS)
def test_an_image_goes_through_swarmd_unchanged(
    host: Host, hub: Registry, layout: Layout, tmp_path: Path, made: str, options: tuple[str, ...]
) -> None:
    digest = hub.push(layout[made], "team/web:1", *options)
    ours = own_digest(hub, "team/web:1")
    image, copy = hub.name("team/web:1"), hub.name("copies/web:1")

    pulled = host.docker("pull", image).stdout
    assert f"Digest: {digest}\nStatus: Downloaded newer image for {image}\n" in pulled
    assert repo_digests(host, image) == [f"{hub.name('team/web')}@{digest}"]
    assert host.docker("run", "--rm", image).stdout == SAID
    assert f"Status: Image is up to date for {image}\n" in host.docker("pull", image).stdout

    host.docker("tag", image, copy)
    pushed = host.docker("push", copy).stdout
    assert f"1: digest: {ours} size: " in pushed
    assert hub.digest("copies/web:1") == ours

    archive = tmp_path / "saved.tar"
    host.docker("save", "-o", str(archive), image)
    saved = hub.skopeo("inspect", "--config", f"docker-archive:{archive}").stdout
    assert json.loads(saved) == hub.config("team/web:1")


def test_an_image_by_its_digest_and_by_a_short_name(
    host: Host, hub: Registry, layout: Layout
) -> None:
    digest = hub.push(layout["gzip"], "library/web:latest")
    assert host.docker("run", "--rm", "web").stdout == SAID
    assert repo_digests(host, "web") == [f"web@{digest}"]
    forget(host, "web")
    assert host.docker("run", "--rm", f"web@{digest}").stdout == SAID
    assert "<none>" in host.docker("images", "--format", "{{.Tag}}", "web").stdout


# ------------------------------------------------------------------------- what was made here


def test_images_made_here_are_read_by_skopeo(host: Host, hub: Registry, tmp_path: Path) -> None:
    host.docker("run", "--name", "changed", "hello:1", "/bin/busybox", "touch", "/new")
    host.docker("commit", "changed", hub.name("made/committed:1"))
    host.docker("rm", "changed")
    host.docker("import", str(host.directory / "hello.tar"), hub.name("made/imported:1"))
    host.docker("save", "-o", str(tmp_path / "one.tar"), hub.name("made/imported:1"))
    forget(host, hub.name("made/imported:1"))
    host.docker("load", "-i", str(tmp_path / "one.tar"))
    for name, part in {"committed": "new", "imported": "bin/busybox"}.items():
        image = hub.name(f"made/{name}:1")
        host.docker("push", image)
        assert part in files_of(hub, f"made/{name}:1", tmp_path / name)
        assert repo_digests(host, image) == [f"{hub.name(f'made/{name}')}@{hub.digest(f'made/{name}:1')}"]  # fmt: skip
        before = host.docker("image", "inspect", "-f", "{{.Id}}", image).stdout
        forget(host, image)
        host.docker("pull", image)
        assert host.docker("image", "inspect", "-f", "{{.Id}}", image).stdout == before
        forget(host, image)


# ------------------------------------------------------------------------ Docker's command line


def test_docker_logs_in_pulls_pushes_and_logs_out(
    host: Host, private: Registry, layout: Layout
) -> None:
    assert private.user is not None
    private.push(layout["gzip"], "team/secret:1", *SCHEMA_2)
    image, copy = private.name("team/secret:1"), private.name("team/copy:1")
    words = ("login", "--username", private.user.name, "--password-stdin", private.host)

    refused = host.docker("pull", image, check=False)
    denied = f"pull access denied for {private.name('team/secret')}, repository does not exist or"
    assert (refused.returncode, denied in refused.stderr) == (1, True), refused.stderr
    wrong = host.docker(*words, text="wrong", check=False)
    assert (wrong.returncode, UNAUTHORIZED in wrong.stderr) == (1, True), wrong.stderr
    assert "Login Succeeded" in host.docker(*words, text=private.user.password).stdout

    assert host.docker("run", "--rm", image).stdout == SAID
    host.docker("tag", image, copy)
    host.docker("push", copy)
    assert private.digest("team/copy:1") == private.digest("team/secret:1")

    host.docker("logout", private.host)
    forget(host, image)
    refused = host.docker("push", copy, check=False)
    assert (refused.returncode, UNAUTHORIZED in refused.stderr) == (1, True), refused.stderr


def test_running_an_image_that_is_not_here(host: Host, hub: Registry, layout: Layout) -> None:
    hub.push(layout["gzip"], "team/web:1")
    image = hub.name("team/web:1")
    done = host.docker("run", "--rm", image)
    assert done.stdout == SAID
    assert f"Unable to find image '{image}' locally\n" in done.stderr
    assert f"Status: Downloaded newer image for {image}\n" in done.stderr


def test_an_image_that_is_nowhere(host: Host, hub: Registry) -> None:
    image = hub.name("team/nowhere:1")
    unknown = f"manifest for {image} not found: manifest unknown"
    pulled = host.docker("pull", image, check=False)
    assert (pulled.returncode, unknown in pulled.stderr) == (1, True), pulled.stderr
    run = host.docker("run", "--rm", image, check=False)
    assert (run.returncode, unknown in run.stderr) == (125, True), run.stderr
    pushed = host.docker("push", image, check=False)
    missing = "An image does not exist locally with the tag: " + hub.name("team/nowhere")
    assert (pushed.returncode, missing in pushed.stderr) == (1, True), pushed.stderr


# ------------------------------------------------------------------------------- docker's SDK


@pytest.fixture
def sdk(host: Host) -> Iterator[docker.DockerClient]:
    client = docker.DockerClient(base_url=host.socket)
    yield client
    client.close()


def test_the_sdk_pulls_with_progress_and_pushes(
    host: Host, private: Registry, layout: Layout, sdk: Any
) -> None:
    assert private.user is not None
    auth = {"username": private.user.name, "password": private.user.password}
    digest = private.push(layout["gzip"], "sdk/web:1", *SCHEMA_2)
    repository = private.name("sdk/web")

    shown = sdk.api.inspect_distribution(f"{repository}:1", auth_config=auth)
    assert shown["Descriptor"]["digest"] == digest
    assert shown["Platforms"] == [{"architecture": OWN, "os": "linux"}]

    events = list(sdk.api.pull(repository, tag="1", auth_config=auth, stream=True, decode=True))
    layers = [layer["digest"][7:19] for layer in private.manifest("sdk/web:1")["layers"]]
    done = [event["id"] for event in events if event["status"] == "Pull complete"]
    assert sorted(done) == sorted(layers)
    assert events[-1] == {"status": f"Status: Downloaded newer image for {repository}:1"}

    image = sdk.images.pull(repository, tag="1", auth_config=auth)
    assert image.attrs["RepoDigests"] == [f"{repository}@{digest}"]
    assert image.tag(private.name("sdk/copy"), tag="2")
    pushed = sdk.images.push(private.name("sdk/copy"), tag="2", auth_config=auth, stream=True, decode=True)  # fmt: skip
    (told,) = [event["aux"] for event in pushed if "aux" in event]
    assert (told["Tag"], told["Digest"]) == ("2", private.digest("sdk/copy:2"))
    sdk.images.remove(image.id, force=True)

    with pytest.raises(docker.errors.NotFound, match="manifest unknown"):
        sdk.images.pull(repository, tag="nowhere", auth_config=auth)


# ----------------------------------------------------------------------------------- swarmctl


def test_swarmctl_does_the_same(
    host: Host, private: Registry, layout: Layout, tmp_path: Path
) -> None:
    assert private.user is not None
    digest = private.push(layout["index"], "ctl/web:1")
    image, copy = private.name("ctl/web:1"), private.name("ctl/copy:1")
    words = ("login", "--username", private.user.name, "--password-stdin", private.host)
    assert host.ctl("pull", image, check=False).returncode == 1
    assert host.ctl(*words, text="wrong", check=False).returncode == 1
    assert "Login Succeeded" in host.ctl(*words, text=private.user.password).stdout

    assert digest in host.ctl("pull", image).stdout
    assert host.ctl("run", "--rm", image).stdout == SAID
    host.ctl("tag", image, copy)
    host.ctl("push", copy)
    assert private.config("ctl/copy:1") == private.config("ctl/web:1")
    host.ctl("save", "-o", str(tmp_path / "saved.tar"), image)
    private.skopeo("inspect", f"docker-archive:{tmp_path / 'saved.tar'}")
    host.ctl("rmi", image, copy)
    assert "Unable to find image" in host.ctl("run", "--rm", image).stderr
    host.ctl("rmi", image)

    host.ctl("logout", private.host)
    assert host.ctl("pull", image, check=False).returncode == 1


# --------------------------------------------------------------------------- cut off in the middle


def downloaded(host: Host) -> int:
    """Bytes of downloads that no image has yet."""
    return bytes_below(host.data_root / "images/partial")


def bytes_of_images(host: Host) -> int:
    """What the node's images take, half fetched ones too."""
    return bytes_below(host.data_root / "images")


def test_a_pull_that_was_cut_off_goes_on_and_leaves_nothing_over(
    host: Host, hub: Registry, tmp_path: Path
) -> None:
    size, allowance, port = 24 * MIB, 16 * MIB, PORT + 1
    made = Layout(tmp_path / "large")
    noise = made.image([tar(entry("noise", data=os.urandom(size)))])
    hub.push(made.name(noise, "noise"), "team/noise:1")
    image = f"127.0.0.1:{port}/team/noise:1"
    before = bytes_of_images(host)

    with stalling_proxy(inside(host.name), port, PORT, allowance=allowance) as proxy:
        command = ["docker", "-H", host.socket, "pull", image]
        with subprocess.Popen(
            command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        ) as pull:
            assert proxy.stdout is not None
            assert proxy.stdout.readline() == "holding\n"
            wait_for("half of it to be on the disk", lambda: downloaded(host) > size / 2)
            host.stop(signal.SIGKILL)
            assert pull.wait(30) == 1
    host.start()

    asked = len(hub.requests())
    with stalling_proxy(inside(host.name), port, PORT, allowance=1 << 40):
        host.docker("pull", image)
    fetched = sum(request.size for request in hub.requests()[asked:] if request.is_blob)
    assert 0 < fetched < size * 2 / 3, "what was there was fetched again"
    inspected = host.docker("image", "inspect", "-f", "{{len .RootFS.Layers}}", image)
    assert inspected.stdout == "1\n"
    forget(host, image)
    wait_for("its space", lambda: bytes_of_images(host) - before < MIB)
