"""Mirrors and certificates beyond their limits are not ignored in silence."""

from tests.support.fake_clock import FakeClock
from worker.images.registry.host_files import FILES_MAX, MIRRORS_MAX, HostFiles
from worker.images.registry.settings import RegistrySettings


def test_the_log_says_how_many_are_used(tmp_path, caplog):
    (directory := tmp_path / "docker.io").mkdir()
    for number in range(FILES_MAX + 1):
        (directory / f"{number}.crt").touch()
    mirrors = tuple(f"https://m{number}.test" for number in range(MIRRORS_MAX + 1))
    settings = RegistrySettings(mirrors=mirrors, config_path=(tmp_path,))
    *used, own = HostFiles(settings, FakeClock()).hosts("docker.io")
    assert (len(used), len(own.tls.authorities)) == (MIRRORS_MAX, FILES_MAX)
    assert caplog.messages == [
        f"only 100 of 101 files {directory}/*.crt are used",
        "only 32 of 33 mirrors of docker.io are used",
    ]
