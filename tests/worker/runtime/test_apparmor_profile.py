"""The AppArmor profile of containers, with a small parser; for real kernels see docs/reference/confinement.md."""

import re
from pathlib import Path

import pytest

from common.errors import SystemFailureError
from worker.runtime.apparmor_profile import AppArmor, all_but, profile_text

PARSER = """#!/bin/sh
echo "$*" >> "$0.calls"
cat > "$0.input"
echo "swarmd-default (enforce)" > {profiles}
"""


@pytest.fixture
def system(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """/sys of a host with AppArmor."""
    monkeypatch.delenv("container", raising=False)
    for name, text in {
        "module/apparmor/parameters/enabled": "Y\n",
        "kernel/security/apparmor/profiles": "/usr/sbin/mysqld (enforce)\n",
    }.items():
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(text)
    return tmp_path


def parser(system: Path, text: str = PARSER) -> str:
    program = system / "parser"
    program.write_text(text.format(profiles=system / "kernel/security/apparmor/profiles"))
    program.chmod(0o755)
    return str(program)


def calls(system: Path) -> int:
    return len((system / "parser.calls").read_text().splitlines())


async def test_the_profile_is_loaded_once_and_again_when_it_is_gone(system: Path) -> None:
    apparmor = AppArmor(system, parser=parser(system), has_right=True, policy=system)
    assert apparmor.default_profile == "swarmd-default"
    await apparmor.load()
    await apparmor.load()
    assert calls(system) == 1
    assert (system / "parser.input").read_text() == profile_text(has_abi=False)
    (system / "kernel/security/apparmor/profiles").write_text("")
    await apparmor.load()
    assert calls(system) == 2


async def test_an_exec_looks_only_for_the_directory_of_the_profile(system: Path) -> None:
    entry = system / "kernel/security/apparmor/policy/profiles/swarmd-default.7"
    entry.mkdir(parents=True)
    apparmor = AppArmor(system, parser=parser(system), has_right=True, policy=system)
    await apparmor.restore()
    (system / "kernel/security/apparmor/profiles").write_text("")
    await apparmor.restore()
    assert calls(system) == 1
    entry.rmdir()
    await apparmor.restore()
    assert calls(system) == 2


async def test_the_abi_is_pinned_where_the_host_has_it(system: Path) -> None:
    apparmor = AppArmor(system, parser=parser(system), has_right=True, policy=system)
    (system / "abi").mkdir()
    (system / "abi/3.0").touch()
    await apparmor.load()
    assert (system / "parser.input").read_text().startswith("abi <abi/3.0>,\n")
    assert "abi <" not in profile_text(has_abi=False)


@pytest.mark.parametrize("family", ["alg", "vsock"])
def test_socket_families_that_seccomp_denies_are_denied(family: str) -> None:
    assert f"\n  deny network {family},\n" in profile_text(has_abi=True)


async def test_another_version_replaces_the_profile_that_is_there(system: Path) -> None:
    await AppArmor(system, parser=parser(system), has_right=True).load()
    await AppArmor(system, parser=parser(system), has_right=True).load()
    assert calls(system) == 2


async def test_the_parsers_complaint_is_told(system: Path) -> None:
    apparmor = AppArmor(
        system, parser=parser(system, "#!/bin/sh\necho no >&2; exit 1\n"), has_right=True
    )
    with pytest.raises(SystemFailureError, match="swarmd-default could not be loaded: no "):
        await apparmor.load()


async def test_a_host_without_apparmor_has_no_profile(system: Path) -> None:
    (system / "module/apparmor/parameters/enabled").write_text("N\n")
    apparmor = AppArmor(system, parser=parser(system), has_right=True)
    assert apparmor.default_profile == ""
    await apparmor.load()
    assert not (system / "parser.calls").exists()


async def test_a_further_process_needs_no_profile_where_the_container_has_none(
    system: Path, caplog: pytest.LogCaptureFixture
) -> None:
    text = "#!/bin/sh\necho no >&2; exit 1\n"
    await AppArmor(system, parser=parser(system, text), has_right=True).restore()
    assert "AppArmor profile not loaded" in caplog.text


def test_where_no_profile_can_be_loaded_containers_are_unconfined_and_the_log_says_so(
    system: Path, caplog: pytest.LogCaptureFixture
) -> None:
    apparmor = AppArmor(system, parser=parser(system), has_right=False)
    assert apparmor.default_profile == "unconfined"
    apparmor.tell()
    assert "containers will run without an AppArmor profile" in caplog.text


def test_in_a_container_apparmor_is_the_hosts(
    system: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("container", "docker")
    assert AppArmor(system, parser=parser(system), has_right=True).default_profile == ""


def test_patterns_match_all_but_what_is_kept() -> None:
    patterns = [
        re.compile(one.replace("**", ".*")) for one in all_but("/proc/", "sys/kernel/shm", "0-9")
    ]

    def is_closed(path: str) -> bool:
        return any(pattern.fullmatch(path) for pattern in patterns)

    closed = (
        "/proc/meminfo",
        "/proc/sysrq-trigger",
        "/proc/sys/vm/swappiness",
        "/proc/sys/kernel/sysrq",
    )
    assert all(map(is_closed, closed))
    assert not any(map(is_closed, ("/proc/1/attr/exec", "/proc/42/mem", "/proc/sys/kernel/shmmax")))
