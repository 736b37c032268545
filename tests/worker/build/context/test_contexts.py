"""The files of a build: from archives, URLs and repositories; hostile ones are refused and leave nothing."""

import bz2
import gzip
import lzma
import shutil
import subprocess
import tarfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import zstandard
from aiohttp import web
from aiohttp.test_utils import TestServer

from common.errors import (
    InvalidInputError,
    SwarmdError,
    SystemFailureError,
    TooLargeError,
    UnavailableError,
)
from common.events import EventLog
from tests.support.archives import chunks, directory, entry, file, hardlink, symlink, tar
from tests.support.fake_clock import FakeClock
from tests.support.privileges import needs_root
from worker.build.context.contexts import Contexts
from worker.build.context.files import Prepared
from worker.build.context.git import GitSource, git_source
from worker.build.context.kept import DIRECTORIES_MAX, KeptFiles
from worker.images.content_store import ContentStore
from worker.images.limits import Limits
from worker.images.store import ImageStore

pytestmark = needs_root

COMPRESSIONS = {
    "none": bytes,
    "gzip": gzip.compress,
    "bzip2": bz2.compress,
    "xz": lzma.compress,
    "zstd": zstandard.compress,
}
HOSTILE = {
    "a hard link that leads out": [hardlink("a", "../../etc/passwd")],
    "more files than are allowed": [file(f"{number}") for number in range(60)],
    "more bytes than are allowed": [file("zeros", bytes(2**21))],
}


@pytest.fixture
async def images(tmp_path):
    clock = FakeClock()
    content = ContentStore(str(tmp_path / "images"), flush=lambda _path: None)
    limits = Limits(layer_entries=50, layer_bytes=2**20, archive_bytes=2**22)
    root = str(tmp_path / "images")
    store = ImageStore(root, clock, EventLog(clock), limits=limits, content=content)
    await store.open()
    return store


def leftovers(tmp_path: Path) -> list[Path]:
    return list((tmp_path / "images" / "tmp").iterdir())


@pytest.mark.parametrize("compression", COMPRESSIONS)
async def test_an_archive_of_any_compression(images, tmp_path, compression):
    data = COMPRESSIONS[compression](tar(file("Dockerfile", b"FROM x"), file("src/a", b"1")))

    async with Contexts(images).sent(chunks(data)) as found:
        root = await found.files.directory(["."])
        assert (root / "src/a").read_bytes() == b"1"
        assert await found.files.read("Dockerfile") == b"FROM x"
        assert await found.files.read("./src/../Dockerfile") == b"FROM x"
        assert await found.files.read("Dockerfile.dev") is None


@pytest.mark.parametrize("case", HOSTILE)
async def test_a_hostile_archive_is_refused_and_leaves_nothing(images, tmp_path, case):
    with pytest.raises(InvalidInputError):
        async with Contexts(images).sent(chunks(gzip.compress(tar(*HOSTILE[case])))):
            pass

    assert leftovers(tmp_path) == []
    assert not (tmp_path / "evil").exists()


async def test_an_endless_archive_is_cut_off(images, tmp_path):
    async def endless() -> AsyncIterator[bytes]:
        while True:
            yield bytes(2**16)

    with pytest.raises(TooLargeError):
        async with Contexts(images).sent(endless()):
            pass

    assert leftovers(tmp_path) == []


async def test_names_stop_at_the_root_of_the_context(images):
    archive = tar(symlink("a", "../../.."), file("a/../../foo", b"1"), file("/bar", b"2"))
    async with Contexts(images).sent(chunks(archive)) as found:
        assert [await found.files.read(name) for name in ("foo", "bar")] == [b"1", b"2"]


async def test_an_archive_that_is_cut_within_its_end_marker_is_refused(images):
    with pytest.raises(InvalidInputError, match="unexpected end of data"):
        async with Contexts(images).sent(chunks(tar(file("a", b"Hi"))[: 4 * 512 - 1])):
            pass


async def test_the_same_archive_is_unpacked_once(images, tmp_path):
    kept = KeptFiles(FakeClock())
    contexts, data = Contexts(images, kept), tar(file("Dockerfile"), file("a"))
    roots = []
    for archive in (data, data, tar(file("Dockerfile"), file("b"))):
        async with contexts.sent(chunks(archive)) as found:
            roots.append(await found.files.directory(["."]))

    assert roots[0] == roots[1] != roots[2]
    assert len(leftovers(tmp_path)) == 2
    await kept.remove([one.id for one in kept.listed()])
    assert leftovers(tmp_path) == []


async def test_only_the_last_files_are_kept_and_those_in_use(images, tmp_path):
    kept = KeptFiles(FakeClock())
    contexts = Contexts(images, kept)
    async with contexts.sent(chunks(tar(file("first")))) as first:
        for number in range(DIRECTORIES_MAX + 2):
            async with contexts.sent(chunks(tar(file(f"{number}")))):
                pass
        await kept.remove([one.id for one in kept.listed()])
        assert await first.files.read("first") is not None
    assert len(leftovers(tmp_path)) == 1


async def test_a_full_disk_ends_it(images, tmp_path):
    with pytest.raises(SystemFailureError, match="no space left on device"):
        async with Contexts(images, spared_bytes=2**60).sent(chunks(tar(file("a")))):
            pass

    assert leftovers(tmp_path) == []


async def test_devices_are_left_out_and_names_that_hide_files_in_layers_are_those_of_files(images):
    device = entry("tty", kind=tarfile.CHRTYPE, devmajor=5)

    async with Contexts(images).sent(chunks(tar(device, file(".wh.a", b"1"), file("a")))) as found:
        root = await found.files.directory(["."])
        assert sorted(path.name for path in root.iterdir()) == [".wh.a", "a"]
        assert (root / ".wh.a").read_bytes() == b"1"


async def test_a_link_to_a_file_of_the_host_is_not_followed(images):
    links = [symlink("a", "/etc/hostname"), symlink("b", "../../../../../../../../etc/hostname")]
    async with Contexts(images).sent(chunks(tar(*links))) as found:
        assert await found.files.read("a") is None
        assert await found.files.read("b") is None


async def test_a_file_below_a_link_that_leads_out_stays_inside(images, tmp_path):
    climbing = [symlink("a", f"{'../' * 20}{tmp_path}"), file("a/evil", b"1")]
    async with Contexts(images).sent(chunks(tar(*climbing, file("a/../../other", b"2")))) as found:
        assert await found.files.read(f"{tmp_path}/evil") == b"1"
        assert await found.files.read("other") == b"2"
    assert not (tmp_path / "evil").exists()


async def test_a_directory_is_no_dockerfile(images):
    with pytest.raises(InvalidInputError, match="is not a file"):
        async with Contexts(images).sent(chunks(tar(directory("Dockerfile")))):
            pass


async def test_further_directories_are_apart_from_the_files(images):
    below = ".swarmctl-contexts"
    entries = [
        file("a"),
        directory(f"{below}/lib"),
        file(f"{below}/lib/b", b"2"),
        symlink(f"{below}/c", "/"),
    ]
    async with Contexts(images).sent(chunks(tar(*entries))) as found:
        assert [path.name for path in (await found.files.directory(["."])).iterdir()] == ["a"]
        assert found.named.keys() == {"lib"}
        assert await found.named["lib"].read("b") == b"2"


async def paths_of(found: Prepared) -> set[str]:
    root = await found.files.directory(["."])
    return {str(path.relative_to(root)) for path in root.rglob("*")}


async def test_an_ignored_dockerfile_can_be_read_and_not_copied(images):
    data = tar(file("d/e/Dockerfile", b"FROM x"), file("a"), file(".dockerignore", b"/d\n.*"))
    async with Contexts(images).sent(chunks(data), "d/e/Dockerfile") as found:
        assert await found.files.read("d/e/Dockerfile") == b"FROM x"
        assert await paths_of(found) == {"a"}


async def test_a_client_decides_what_is_in_its_archive(images):
    async with Contexts(images).sent(chunks(tar(file("a"), file(".dockerignore", b"a")))) as found:
        assert await paths_of(found) == {"a", ".dockerignore"}


async def test_the_ignore_file_of_the_dockerfile_is_applied_for_the_classic_client(images):
    entries = [
        file("Dockerfile"),
        file("Dockerfile.dockerignore", b"*\n!d/keep"),
        file("d/keep"),
        file("d/e/secret"),
        symlink("link", "d"),
        file(".swarmctl-contexts/lib/b", b"2"),
    ]
    async with Contexts(images).sent(chunks(tar(*entries))) as found:
        assert await paths_of(found) == {"d", "d/keep"}
        assert await found.named["lib"].read("b") == b"2"


# ------------------------------------------------------------------------------------------- URLs


@asynccontextmanager
async def served(directory: Path) -> AsyncIterator[str]:
    application = web.Application()
    application.router.add_static("/", directory)
    async with TestServer(application, host="127.0.0.1") as server:
        yield str(server.make_url("/")).rstrip("/")


async def test_a_url_of_an_archive(images, tmp_path):
    (tmp_path / "www").mkdir()
    data = tar(file("a", b"1"), file(".env"), file(".dockerignore", b"/.*"))
    (tmp_path / "www/app.tgz").write_bytes(gzip.compress(data))

    async with (
        served(tmp_path / "www") as server,
        Contexts(images).remote(f"{server}/app.tgz") as found,
    ):
        assert found.text is None
        assert await found.files.read("a") == b"1"
        assert await paths_of(found) == {"a"}


async def test_a_url_of_a_single_dockerfile(images, tmp_path):
    (tmp_path / "www").mkdir()
    (tmp_path / "www/any").write_text("FROM x\nCOPY a b\n")

    async with (
        served(tmp_path / "www") as server,
        Contexts(images).remote(f"{server}/any") as found,
    ):
        assert found.text == "FROM x\nCOPY a b\n"
        assert list((await found.files.directory(["."])).iterdir()) == []


async def test_urls_without_a_file_behind_them(images, tmp_path):
    contexts = Contexts(images)
    (tmp_path / "www").mkdir()
    async with served(tmp_path / "www") as server:
        with pytest.raises(InvalidInputError, match="404 Not Found"):
            async with contexts.remote(f"{server}/missing"):
                pass
    with pytest.raises(UnavailableError, match=r"cannot download http://127\.0\.0\.1:1/x"):
        async with contexts.remote("http://user:secret@127.0.0.1:1/x"):
            pass
    with pytest.raises(InvalidInputError, match="invalid URL"):
        async with contexts.remote("file:///etc/passwd"):
            pass
    assert leftovers(tmp_path) == []


# ----------------------------------------------------------------------------------- repositories

ADDRESSES = {
    "https://host/team/app.git": GitSource(url="https://host/team/app.git"),
    "https://host/app.git#v1": GitSource(url="https://host/app.git", ref="v1"),
    "https://host/app.git#v1:a/b/": GitSource(url="https://host/app.git", ref="v1", subdir="a/b"),
    "https://host/app.git#:./a": GitSource(url="https://host/app.git", subdir="a"),
    "git@host:team/app.git": GitSource(url="git@host:team/app.git"),
    "github.com/team/app": GitSource(url="https://github.com/team/app"),
    "https://host/app.tar.gz": None,
    "https://host/Dockerfile#v1.git": None,
}


@pytest.mark.parametrize("address", ADDRESSES)
def test_addresses_of_repositories(address):
    assert git_source(address) == ADDRESSES[address]


@pytest.mark.parametrize(
    "address", ["git@h:a.git#:../..", "git@h:a.git#--upload-pack=x", "git@h:a#a b"]
)
def test_addresses_that_cannot_be(address):
    with pytest.raises(InvalidInputError):
        git_source(address)


def git(directory: Path, *words: str) -> str:
    if shutil.which("git") is None:
        pytest.skip("git is not installed")
    settings = (
        "-c",
        "user.name=t",
        "-c",
        "user.email=t@localhost",
        "-c",
        "protocol.file.allow=always",
    )
    done = subprocess.run(
        ["git", "-C", directory, *settings, *words], check=True, capture_output=True, text=True
    )
    return done.stdout.strip()


def repository(place: Path, **texts: str) -> None:
    place.mkdir(parents=True)
    git(place, "init", "--quiet", "--initial-branch=main")
    for name, text in texts.items():
        (place / name).write_text(text)
    git(place, "add", ".")
    git(place, "commit", "--quiet", "-m", "first")


def publish(source: Path, target: Path) -> None:
    """As a server without git of its own has it."""
    git(source, "clone", "--quiet", "--bare", str(source), str(target))
    git(target, "update-server-info")


@pytest.fixture
def www(tmp_path):
    """A repository with a branch, a subdirectory, a link out of it, and a submodule."""
    www, work = tmp_path / "www", tmp_path / "work"
    www.mkdir()
    repository(work / "lib", code="shared")
    publish(work / "lib", www / "lib.git")
    repository(work / "app", Dockerfile="FROM x")
    app = work / "app"
    (app / "sub").mkdir()
    (app / "sub/Dockerfile").write_text("FROM sub")
    (app / "out").symlink_to("/etc")
    (app / "up").symlink_to("sub")
    (app / ".gitattributes").write_text("sub export-ignore\n")
    git(app, "submodule", "--quiet", "add", str(work / "lib"), "lib")
    git(app, "config", "-f", ".gitmodules", "submodule.lib.url", "../lib.git")
    git(app, "add", ".")
    git(app, "commit", "--quiet", "-m", "second")
    git(app, "branch", "release")
    (app / "Dockerfile").write_text("FROM y")
    git(app, "commit", "--quiet", "-am", "third")
    publish(app, www / "app.git")
    return www


async def test_a_repository_with_its_submodules(images, tmp_path, www):
    async with (
        served(www) as server,
        Contexts(images).remote(f"{server}/app.git") as found,
    ):
        root = await found.files.directory(["."])
        assert found.text is None
        assert await found.files.read("Dockerfile") == b"FROM y"
        assert (root / "lib/code").read_text() == "shared"
        assert (root / "sub/Dockerfile").read_text() == "FROM sub"
        assert not (root / ".git").exists()
        assert await found.files.read("out/hostname") is None
    assert leftovers(tmp_path) == []


async def test_a_branch_a_commit_and_a_subdirectory(images, tmp_path, www):
    contexts, first = Contexts(images), git(tmp_path / "work/app", "rev-parse", "release~1")
    async with served(www) as server:
        async with contexts.remote(f"{server}/app.git#release") as found:
            assert await found.files.read("Dockerfile") == b"FROM x"
        async with contexts.remote(f"{server}/app.git#{first[:10]}") as found:
            assert await found.files.read("sub/Dockerfile") is None
        async with contexts.remote(f"{server}/app.git#main:sub") as found:
            assert await found.files.read("Dockerfile") == b"FROM sub"


@pytest.mark.parametrize(
    "fragment", ["main:out", "main:up", "main:missing", "main:Dockerfile", "gone"]
)
async def test_what_is_not_in_the_repository(images, tmp_path, www, fragment):
    async with served(www) as server:
        with pytest.raises(SwarmdError, match="has no"):
            async with Contexts(images).remote(f"{server}/app.git#{fragment}"):
                pass
    assert leftovers(tmp_path) == []
