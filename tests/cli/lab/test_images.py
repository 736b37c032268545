import io
import subprocess
import tarfile
from pathlib import Path

from cli.lab import images
from common.engine_client.client import Client
from tests.support.skips import needs_program
from tests.support.unix_api import unix_api

ROOT = Path(__file__).resolve().parents[3]


def members(archive: bytes) -> dict[str, tuple[bytes, int, str, bytes, float]]:
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        return {
            item.name: (
                item.type,
                0 if item.issym() else item.mode,
                item.linkname,
                (tar.extractfile(item) or io.BytesIO()).read() if item.isreg() else b"",
                item.mtime,
            )
            for item in tar
            if item.name != "."
        }


@needs_program("busybox")
def test_holds_the_same_files_as_the_example() -> None:
    script = ROOT / "examples/hello/build.sh"
    built = subprocess.run([script], stdout=subprocess.PIPE, check=True).stdout
    assert members(images.archive()) == members(built)


def test_the_same_files_are_the_same_archive() -> None:
    assert images.pack(b"x", ["sh"], b"y") == images.pack(b"x", ["sh"], b"y")


def test_the_examples_script_is_the_one_of_the_package() -> None:
    example = ROOT / "examples/hello/serve"
    assert example.resolve() == (ROOT / "cli/lab/serve").resolve()


def test_healthchecks_as_the_quickstart() -> None:
    text = (ROOT / "quickstart.sh").read_text()
    assert [line for line in images.HELLO_CHANGES if f"'{line}'" not in text] == []


def test_other_hosts_load_the_images_that_the_first_host_imported(tmp_path: Path) -> None:
    (tmp_path / "1").mkdir()
    (tmp_path / "2").mkdir()
    with unix_api(tmp_path / "1") as first, unix_api(tmp_path / "2") as second:
        first.answer("POST /images/create", {})
        first.answer("GET /images/get", b"saved")
        second.answer("POST /images/load", {})
        images.import_all([Client(first.host), Client(second.host)], b"files")
    assert [one.query["repo"] for one in first.requests[:-1]] == [*images.IMAGES]
    assert [(one.path, one.body) for one in second.requests] == [("/images/load", b"saved")]
