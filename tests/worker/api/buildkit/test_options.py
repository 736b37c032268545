"""What buildx asks for, as the options of a build."""

import pytest

from common.errors import InvalidInputError, NotImplementedHereError
from common.images.reference import parse_reference
from common.model.container_spec import Ulimit
from worker.api.buildkit.options import FrontendOptions, frontend_options
from worker.api.parse.build_outputs import FileOutput
from worker.build.interfaces import BuildOptions

MOBY = [("moby", {"name": "web:1,other:2"})]


def test_the_flags_of_docker_build():
    given = {
        "add-hosts": "a=1.2.3.4,b=::1",
        "build-arg:X": "1",
        "cache-imports": '[{"Type":"registry","Attrs":{"ref":"r/a:1"}},{"Type":"gha","Attrs":{}}]',
        "cgroup-parent": "p",
        "context:x": "local:x",
        "context:y": "docker-image://a:1",
        "context:z": "input:0-base",
        "context:g": "https://h/r.git#v1",
        "dockerfilekey": "dockerfile2",
        "filename": "D2",
        "force-network-mode": "host",
        "image-resolve-mode": "pull",
        "label:a": "b",
        "no-cache": "s1,s2",
        "platform": "linux/arm64",
        "shm-size": "67108864",
        "target": "t",
        "ulimit": "nofile=1024:2048,core=0,memlock=-1:-1",
        "vcs:revision": "abc",
    }
    assert frontend_options("dockerfile.v0", given, exporters=MOBY) == FrontendOptions(
        build=BuildOptions(
            dockerfile="D2",
            target="t",
            names=(parse_reference("web:1"), parse_reference("other:2")),
            args={"X": "1"},
            labels={"a": "b"},
            platform="linux/arm64",
            contexts={"y": "a:1"},
            uncached_stages=frozenset({"s1", "s2"}),
            cache_from=("r/a:1",),
            pulls=True,
            network="host",
            extra_hosts=("a:1.2.3.4", "b:::1"),
            cgroup_parent="p",
            shm_size_bytes=67108864,
            ulimits=(
                Ulimit(name="nofile", soft=1024, hard=2048),
                Ulimit(name="core", soft=0, hard=0),
                Ulimit(name="memlock", soft=-1, hard=-1),
            ),
        ),
        directory="context",
        dockerfiles="dockerfile2",
        directories={"x": "x"},
        repositories={"g": "https://h/r.git#v1"},
        inputs={"z": "0-base"},
        warnings=("--cache-from type=gha is not supported and was ignored",),
    )


def test_no_cache_for_all_or_for_some_stages():
    assert frontend_options("dockerfile.v0", {}, exporters=()).build.is_cached
    assert not frontend_options("dockerfile.v0", {"no-cache": ""}, exporters=()).build.is_cached
    assert frontend_options("dockerfile.v0", {"no-cache": "a"}, exporters=()).build.is_cached


def test_the_frontend_that_a_dockerfile_names_is_ours():
    given = {"source": "docker/dockerfile:1.7@sha256:ab"}
    assert frontend_options("gateway.v0", given, exporters=()).build.dockerfile == "Dockerfile"


REFUSED = {
    "another frontend": (
        "gateway.v0",
        {"source": "some/frontend:1"},
        (),
        "the frontend some/frontend:1 is not available",
    ),
    "no frontend": (
        "",
        {},
        (),
        "the frontend LLB is not available: only Dockerfile builds are supported",
    ),
    "several platforms": (
        "dockerfile.v0",
        {"platform": "linux/amd64,linux/arm64"},
        (),
        "multi-platform builds (linux/amd64,linux/arm64) are not available",
    ),
    "an image archive": (
        "dockerfile.v0",
        {},
        [("oci", {})],
        "the output type oci is not available",
    ),
    "a push that the client leaves to the node": (
        "dockerfile.v0",
        {},
        [("image", {"push": "true"})],
        "this client cannot push from a build",
    ),
    "checks": (
        "dockerfile.v0",
        {"requestid": "frontend.lint"},
        (),
        "docker build --call and --check are not available",
    ),
    "a context that is an OCI layout": (
        "dockerfile.v0",
        {"context:x": "oci-layout://y"},
        (),
        "the build context x=oci-layout://y is not available",
    ),
}


@pytest.mark.parametrize("name", REFUSED)
def test_refused(name):
    frontend, given, exporters, expected = REFUSED[name]
    with pytest.raises(NotImplementedHereError) as error:
        frontend_options(frontend, given, exporters=exporters)
    assert expected == error.value.message


@pytest.mark.parametrize(
    "given",
    [
        {"ulimit": "nofile=x"},
        {"shm-size": "-1"},
        {"cache-imports": "{"},
        {"cache-imports": '[{"Type":"registry"}]'},
    ],
)
def test_nonsense(given):
    with pytest.raises(InvalidInputError, match=f"invalid {next(iter(given))}"):
        frontend_options("dockerfile.v0", given, exporters=())


def test_files_instead_of_an_image():
    exporters = [("local", {}), ("tar", {"source-date-epoch": "5"})]

    found = frontend_options("dockerfile.v0", {}, exporters=exporters)

    assert found.files == (FileOutput(number=0, type="local"), FileOutput(number=1, type="tar"))
    assert (found.build.stores_image, found.build.args) == (False, {"SOURCE_DATE_EPOCH": "5"})


def test_what_has_no_effect_warns():
    attributes = {
        "annotation.a": "1",
        "annotation-manifest.b": "2",
        "compression": "zstd",
        "oci-mediatypes": "false",
        "push": "true",
    }
    given = {"hostname": "h", "attest:sbom": "", "attest:provenance": "disabled=true"}

    found = frontend_options(
        "dockerfile.v0",
        given,
        exporters=[("moby", attributes)],
        cache_exports=[("inline", {}), ("local", {})],
    )

    assert found.warnings == (
        "annotations are not supported and were ignored: use --label instead",
        "the attribute compression of the image output is not supported and was ignored",
        "the option attest:sbom is not supported and was ignored",
        "the option hostname is not supported and was ignored",
        "--cache-to type=local is not supported and was ignored",
    )


def test_a_remote_context_with_a_subdirectory_or_a_local_dockerfile():
    given = {"context": "https://h/r.git", "contextsubdir": "web"}

    found = frontend_options("dockerfile.v0", given, exporters=MOBY)
    local = frontend_options("dockerfile.v0", given | {"dockerfilekey": "d"}, exporters=MOBY)

    assert (found.remote, found.dockerfiles, local.dockerfiles) == (
        "https://h/r.git#:/web",
        "",
        "d",
    )
