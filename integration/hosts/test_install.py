"""``install.sh``: what it puts where, below a directory that stands for a host; systemd itself reads the unit."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from cli.swarmctl.cluster.release import own_release
from common.features import SUPPORTED
from integration.support.host import REPOSITORY
from integration.support.links import run
from tests.support.locks import locked_versions, pinned_versions

SCRIPT = REPOSITORY / "install.sh"
UNIT = "etc/systemd/system/swarmd.service"
INSTALL_SECONDS_MAX = 900
"""It asks a registry of Python packages, which may be slow."""
OLD_UNIT = "[Unit]\nDocumentation=file:///where/an/earlier/release/had/the/manual\n"
WITHOUT_PIP = f"""
find_python() {{ echo python_without_pip; }}
python_without_pip() {{ {sys.executable} "$@" --without-pip; }}
pip_install() {{
    printf '%s\\n' {REPOSITORY} {sysconfig.get_path("purelib")} >"$(echo "$1"/lib/python*/site-packages)/swarmd.pth"
    for name in swarmd swarmctl; do
        sed "1c#!$1/bin/python" {sysconfig.get_path("scripts")}/$name >"$1/bin/$name"
    done
}}
install
"""
"""An installation that gets the programs and the libraries of these tests."""


def _host_with_earlier_releases(root: Path) -> Path:
    releases = root / "opt/swarmd/releases"
    for name in ("0.0.1-20200101000000", "0.0.2-20210101000000", "0.0.3-20220101000000"):
        (releases / name / "share").mkdir(parents=True)
    (root / "opt/swarmd/current").symlink_to("releases/0.0.3-20220101000000")
    for path, text in {"etc/swarmd/swarmd.yaml": "log-level: debug\n", UNIT: OLD_UNIT}.items():
        (root / path).parent.mkdir(parents=True)
        (root / path).write_text(text)
    return root


@pytest.fixture(scope="module")
def installed_with_pip(tmp_path_factory: pytest.TempPathFactory) -> Path:
    root = _host_with_earlier_releases(tmp_path_factory.mktemp("host"))
    run(SCRIPT, "--root", root, seconds=INSTALL_SECONDS_MAX)
    return root


@pytest.fixture(scope="module")
def installed_without_pip(tmp_path_factory: pytest.TempPathFactory) -> Path:
    root = _host_with_earlier_releases(tmp_path_factory.mktemp("host"))
    script = SCRIPT.read_text().replace('\n"$what"\n', WITHOUT_PIP)
    assert WITHOUT_PIP in script
    run("sh", "-c", script, "install.sh", "--root", root, cwd=REPOSITORY)
    return root


@pytest.fixture(params=["without_pip", pytest.param("with_pip", marks=pytest.mark.exhaustive)])
def root(request: pytest.FixtureRequest) -> Path:
    """A host with swarmd installed over earlier releases, and with settings of its own. To change it, take a copy."""
    return request.getfixturevalue(f"installed_{request.param}")


def _copy(root: Path, directory: Path) -> Path:
    run("cp", "-a", root, directory / "host")
    return directory / "host"


def test_the_new_release_is_current_and_the_one_before_is_kept(root: Path) -> None:
    current, previous = (
        (root / "opt/swarmd" / name).readlink() for name in ("current", "previous")
    )
    assert previous == Path("releases/0.0.3-20220101000000")
    kept = {Path("releases", path.name) for path in (root / "opt/swarmd/releases").iterdir()}
    assert kept == {current, previous}


def test_its_programs_run_from_where_they_will_be(root: Path) -> None:
    for name in ("swarmd", "swarmctl"):
        link = root / "usr/local/bin" / name
        assert link.readlink() == Path(f"/opt/swarmd/current/bin/{name}")
        first = (root / "opt/swarmd/current/bin" / name).read_text().splitlines()[0]
        assert first.startswith("#!/opt/swarmd/releases/")
    python = root / "opt/swarmd/current/bin/python"
    for module in ("cli.swarmd.main", "cli.swarmctl.main"):
        assert "usage" in run(python, "-m", module, "--help", cwd="/").stdout.lower()


def test_it_keeps_the_source_for_a_repair(root: Path) -> None:
    source = root / "opt/swarmd/current/share/source"
    assert [name for name in own_release().files if not (source / name).is_file()] == []


@pytest.mark.exhaustive
def test_its_swarmctl_ships_the_same_release_as_the_checkout(installed_with_pip: Path) -> None:
    program = "from cli.swarmctl.cluster.release import own_release; print(own_release().digest)"
    python = installed_with_pip / "opt/swarmd/current/bin/python"
    assert run(python, "-I", "-c", program).stdout.strip() == own_release().digest


@pytest.mark.exhaustive
def test_it_has_the_locked_libraries_and_no_others(installed_with_pip: Path) -> None:
    pip = (installed_with_pip / "opt/swarmd/current/bin/python", "-I", "-m", "pip")
    listed = run(*pip, "list", "--format=freeze", "--exclude=pip", "--exclude=swarmd").stdout
    assert pinned_versions(listed) == locked_versions("build") | locked_versions("run")
    run(*pip, "check")


@pytest.mark.exhaustive
def test_it_has_the_whole_manual_and_the_unit_points_at_it(installed_with_pip: Path) -> None:
    manual = installed_with_pip / "opt/swarmd/current/share/doc/swarmd"
    run("diff", "-rq", REPOSITORY / "docs", manual / "docs")
    for name in ("README.md", "CHANGELOG.md", "SECURITY.md", "LICENSE"):
        assert (manual / name).is_file()
    [page] = re.findall(r"Documentation=file:///(.*)", (installed_with_pip / UNIT).read_text())
    assert (installed_with_pip / page).is_file()


def test_an_upgrade_replaces_the_unit(root: Path) -> None:
    assert (root / UNIT).read_text() == (REPOSITORY / "examples/host/swarmd.service").read_text()


def test_settings_that_are_there_are_kept(root: Path) -> None:
    assert (root / "etc/swarmd/swarmd.yaml").read_text() == "log-level: debug\n"


def test_systemd_takes_the_units(root: Path, tmp_path: Path) -> None:
    text = (root / UNIT).read_text()
    assert "ExecStart=/opt/swarmd/current/bin/swarmd\n" in text
    unit = tmp_path / "swarmd.service"  # systemd looks whether the program is there
    unit.write_text(text.replace("/opt/swarmd/current/bin/swarmd\n", "/bin/true\n"))
    sockets = sorted((root / "opt/swarmd/current/share").glob("*.socket"))
    assert [path.name for path in sockets] == ["swarmd-docker.socket", "swarmd.socket"]
    for socket in sockets:
        shutil.copy(socket, tmp_path)
    done = run("systemd-analyze", "verify", *sorted(tmp_path.iterdir()))
    assert not done.stdout + done.stderr


DOCKER_SOCKETS = {
    "nobody asked for it on a disk that is prepared for another host": ([], "", False),
    "it is asked for": (["--docker-socket"], "", True),
    "it stays at an upgrade": ([], "regular", True),
    "nor does an upgrade bring back what was refused": ([], "masked", False),
    "it is given up": (["--no-docker-socket"], "regular", False),
}


@pytest.mark.parametrize("name", DOCKER_SOCKETS)
def test_whether_the_path_of_dockers_socket_is_swarmds(name: str, tmp_path: Path) -> None:
    options, before, expected = DOCKER_SOCKETS[name]
    unit = tmp_path / "etc/systemd/system/swarmd-docker.socket"
    unit.parent.mkdir(parents=True)
    if before == "regular":
        unit.write_text("[Socket]\n")
    elif before == "masked":
        unit.symlink_to("/dev/null")
    _install_units(tmp_path, *options)
    assert unit.is_file() == expected
    assert not expected or "ListenStream=/run/docker.sock" in unit.read_text()
    assert (unit.parent / "swarmd.socket").is_file()


def test_where_docker_is_its_socket_is_left_alone(tmp_path: Path) -> None:
    dockerd = tmp_path / "usr/bin/dockerd"
    dockerd.parent.mkdir(parents=True)
    dockerd.touch()
    _install_units(tmp_path)
    assert not (tmp_path / "etc/systemd/system/swarmd-docker.socket").exists()
    refused = _install("--docker-socket", "--root", str(tmp_path))
    assert refused.returncode == 1
    assert "Docker is installed" in refused.stderr


def _install_units(root: Path, *options: str) -> None:
    """Puts a release's units in place, as the last step of an installation does, without building one."""
    shutil.copytree(REPOSITORY / "examples/host", root / "opt/swarmd/releases/new/share")
    script = SCRIPT.read_text().replace('\n"$what"\n', "\ninstall_units releases/new\n")
    assert "install_units releases/new" in script
    run("sh", "-c", script, "install.sh", *options, "--root", root, cwd=REPOSITORY)


def test_what_swarmd_may_not_load_is_loaded_before_it(root: Path, tmp_path: Path) -> None:
    """The command itself runs, with a stand-in for modprobe and for the kernel's settings."""
    text = (root / UNIT).read_text()
    assert "CAP_SYS_MODULE" in text
    command = next(line for line in text.splitlines() if line.startswith("ExecStartPre=-+"))
    settings = tmp_path / "bridge"
    modprobe = tmp_path / "modprobe"
    modprobe.write_text(
        f'#!/bin/sh\n[ "$*" = br_netfilter ] && mkdir "{settings}" && echo 1 >"{settings}/bridge-nf-call-iptables"\n'
    )
    modprobe.chmod(0o755)
    words = shlex.split(command.removeprefix("ExecStartPre=-+"))
    words = [word.replace("/proc/sys/net/bridge", str(settings)) for word in words]
    path = f"{tmp_path}:{os.environ['PATH']}"
    subprocess.run(words, env={"PATH": path}, check=True)
    assert (settings / "bridge-nf-call-iptables").read_text() == "0\n"


def test_containers_outlive_swarmd_and_inherit_nothing_that_would_hinder_them(root: Path) -> None:
    """Whatever makes a mount namespace or a seccomp filter is inherited by every container."""
    settings = dict(
        line.split("=", 1)
        for line in (root / UNIT).read_text().splitlines()
        if "=" in line and not line.startswith("#")
    )
    assert settings["KillMode"] == "process"
    assert settings["Delegate"] == "yes"
    assert settings["RuntimeDirectoryPreserve"] == "yes"
    inherited = (
        "Protect",
        "Private",
        "Restrict",
        "SystemCall",
        "ReadOnly",
        "Inaccessible",
        "NoNew",
        "Lock",
    )
    assert not [name for name in settings if name.startswith(inherited)]


def test_the_release_lists_its_features(root: Path) -> None:
    assert (root / "opt/swarmd/current/share/features").read_text().split() == list(SUPPORTED)


def _upgraded_host(root: Path, files: dict[str, str]) -> None:
    """A host that was upgraded from a release without features, with these files below ``root``."""
    for link, name in (("previous", "0.1.0-1"), ("current", "0.2.0-2")):
        release = root / "opt/swarmd/releases" / name
        shutil.copytree(REPOSITORY / "examples/host", release / "share")
        (release / "bin").mkdir()
        (release / "bin/swarmd").touch(0o755)
        (root / "opt/swarmd" / link).symlink_to(f"releases/{name}")
    for path, text in {"opt/swarmd/current/share/features": "volumes\n", **files}.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_text(text)


NODE = {"var/lib/swarmd/swarm/node": ""}
MANAGER = {**NODE, "var/lib/swarmd/swarm/raft/features": "volumes\n"}
REFUSED = "has enabled features that releases/0.1.0-1 lacks: volumes."
WARNED = "volumes cannot be moved to or from this node"
ROLLBACKS = {
    "outside of a swarm": ({}, ""),
    "a worker, or a manager before the last one is upgraded": (NODE, WARNED),
    "a manager": (MANAGER, REFUSED),
    "a manager with its own data root": (
        {"etc/swarmd/swarmd.yaml": "data-root: /srv\n", "srv/swarm/raft/features": "volumes\n"},
        REFUSED,
    ),
    "to a release with the feature": (
        {**MANAGER, "opt/swarmd/previous/share/features": "volumes\n"},
        "",
    ),
}


@pytest.mark.parametrize(("files", "expected"), ROLLBACKS.values(), ids=ROLLBACKS)
def test_rollback_says_what_it_cannot_undo(
    files: dict[str, str], expected: str, tmp_path: Path
) -> None:
    _upgraded_host(tmp_path, files)
    done = _install("rollback", "--root", str(tmp_path))
    said = [text for text in (REFUSED, WARNED) if text in done.stdout + done.stderr]
    assert said == ([expected] if expected else [])
    current = (tmp_path / "opt/swarmd/current").readlink().name
    assert (done.returncode, current) == ((1, "0.2.0-2") if expected == REFUSED else (0, "0.1.0-1"))


@pytest.mark.parametrize(("features", "is_refused"), [("volumes\n", True), ("mesh\n", False)])
def test_a_worker_that_encrypts_is_not_rolled_back_to_clear_text(
    features: str, tmp_path: Path, *, is_refused: bool
) -> None:
    files = {**NODE, "var/lib/swarmd/agent/assignments.encrypted": ""}
    _upgraded_host(tmp_path, {**files, "opt/swarmd/previous/share/features": features})
    done = _install("rollback", "--root", str(tmp_path))
    assert (done.returncode, "in clear" in done.stderr) == (is_refused, is_refused)


@pytest.mark.parametrize(("files", "current"), [(NODE, "0.1.0-1"), (MANAGER, "0.2.0-2")])
def test_a_failed_upgrade_is_undone_only_if_the_previous_release_can_read_the_log(
    files: dict[str, str], current: str, tmp_path: Path
) -> None:
    """The build and systemd are stand-ins; only the previous release starts."""
    _upgraded_host(tmp_path, files)
    (tmp_path / "opt/swarmd/previous").replace(tmp_path / "opt/swarmd/current")
    stand_ins = """
        build_release() { release=releases/0.2.0-2; directory=$(opt)/$release; }
        has_systemd() { true; }
        systemctl() { true; }
        journalctl() { true; }
        restart() { [ "$(release_of current)" = releases/0.1.0-1 ]; }
        install
    """
    script = SCRIPT.read_text().replace('\n"$what"\n', stand_ins)
    assert stand_ins in script
    done = run("sh", "-c", script, "install.sh", "--root", tmp_path, cwd=REPOSITORY, check=False)
    assert done.returncode == 1
    assert (REFUSED in done.stderr) == (files is MANAGER)
    assert (tmp_path / "opt/swarmd/current").readlink().name == current


@pytest.mark.parametrize(
    ("sudoers", "is_linked"),
    [
        ("Defaults    secure_path = /sbin:/bin:/usr/sbin:/usr/bin\n", True),
        ('Defaults\tsecure_path="/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"\n', False),
        ('# Defaults secure_path="/usr/bin"\n', False),
    ],
    ids=["RHEL", "Debian", "no secure_path"],
)
def test_sudo_finds_swarmctl(sudoers: str, tmp_path: Path, *, is_linked: bool) -> None:
    _upgraded_host(tmp_path, {"etc/sudoers": sudoers, "usr/bin/sudo": ""})
    run(SCRIPT, "rollback", "--root", tmp_path)
    assert (tmp_path / "usr/bin/swarmctl").is_symlink() == is_linked
    run(SCRIPT, "uninstall", "--root", tmp_path)
    assert [path.name for path in (tmp_path / "usr/bin").iterdir()] == ["sudo"]


def test_needrestart_keeps_its_exemptions_and_gains_swarmd(root: Path) -> None:
    """needrestart evaluates the file as Perl, and restarts a service unless a matching pattern has the value 0."""
    program = """
        %nrconf = (override_rc => {qr(^docker) => 0});
        do shift or $@ and die $@;
        for $unit (@ARGV) {
            print "$unit\\n" if grep { $unit =~ /$_/ && !$nrconf{override_rc}{$_} } keys %{$nrconf{override_rc}};
        }
    """
    units = ["docker.service", "swarmd.service", "ssh.service"]
    exempt = run("perl", "-e", program, root / "etc/needrestart/conf.d/swarmd.conf", *units)
    assert exempt.stdout.split() == units[:2]


def test_after_a_change_of_python_the_programs_name_the_repair(root: Path) -> None:
    release = root / "opt/swarmd/current"
    as_newer = "import runpy, sys; sys.version_info = (3, 99, 0); runpy.run_path(sys.argv[1])"
    for name in ("swarmd", "swarmctl"):
        done = run(release / "bin/python", "-c", as_newer, release / "bin" / name, check=False)
        [line] = done.stderr.splitlines()
        assert done.returncode == 1
        assert line.endswith("run sudo /opt/swarmd/current/share/source/install.sh repair")
    installer = release / "share/source/install.sh"
    assert "nothing to repair" in run(installer, "repair", "--root", root).stdout


def test_repair_rebuilds_the_current_release_in_place(tmp_path: Path) -> None:
    """The short form of the next test: the build is a stand-in."""
    _upgraded_host(tmp_path, {"opt/swarmd/current/pyvenv.cfg": ""})
    release = (tmp_path / "opt/swarmd/current").resolve()
    (release / "share/source").mkdir()
    (release / "bin/python").symlink_to("/usr/bin/python3.0")
    assert "install.sh repair" in run(SCRIPT, "status", "--root", tmp_path).stdout
    stand_in = '\nbuild_environment() { ln -s /bin/true "$directory/bin/python"; }\nrepair\n'
    script = SCRIPT.read_text().replace('\n"$what"\n', stand_in)
    assert stand_in in script
    run("sh", "-c", script, "install.sh", "--root", tmp_path, cwd=REPOSITORY)
    assert (tmp_path / "opt/swarmd/current").resolve() == release
    assert "nothing to repair" in run(SCRIPT, "repair", "--root", tmp_path).stdout


@pytest.mark.exhaustive
def test_repair_rebuilds_the_environment_from_the_source_that_it_kept(
    installed_with_pip: Path, tmp_path: Path
) -> None:
    """The interpreter, pip and swarmd's own package are gone; the dependencies stay, to save their download."""
    root = _copy(installed_with_pip, tmp_path)
    release = (root / "opt/swarmd/current").resolve()
    [packages] = release.glob("lib/*/site-packages")
    for path in (packages / "cli", *packages.glob("pip*")):
        shutil.rmtree(path)
    (release / "bin/python").unlink()
    (release / "bin/python").symlink_to("/usr/bin/python3.0")
    installer = release / "share/source/install.sh"
    assert "install.sh repair" in run(installer, "status", "--root", root).stdout
    run(installer, "repair", "--root", root, seconds=INSTALL_SECONDS_MAX)
    assert (root / "opt/swarmd/current").resolve() == release
    assert "swarmd" in run(release / "bin/python", release / "bin/swarmd", "--version").stdout


def test_rollback_and_uninstall(root: Path, tmp_path: Path) -> None:
    root = _copy(root, tmp_path)
    refused = _install("rollback", "--root", str(root))
    assert refused.returncode == 1  # the release before is an empty directory: nothing to put back
    assert "no previous release to roll back to" in refused.stderr
    assert (root / "opt/swarmd/current").readlink() != Path("releases/0.0.3-20220101000000")
    done = _install("uninstall", "--root", str(root))
    assert done.returncode == 0, done.stderr
    left = sorted(str(path.relative_to(root)) for path in root.rglob("*") if not path.is_dir())
    assert left == ["etc/swarmd/swarmd.yaml"]
    assert "not installed" in _install("uninstall", "--root", str(root)).stderr
    assert _install("uninstall", "--purge", "--root", str(root)).returncode == 1


@pytest.mark.parametrize("words", [("sideways",), ("install", "--what"), ("--root", "relative")])
def test_wrong_words_are_refused(words: tuple[str, ...]) -> None:
    assert _install(*words).returncode in (1, 2)


def _install(*words: str) -> subprocess.CompletedProcess[str]:
    return run(SCRIPT, *words, check=False, seconds=INSTALL_SECONDS_MAX)
