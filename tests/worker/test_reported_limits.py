"""A node says what its limits leave out."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from common.model.task import ContainerStatus, TaskStatus
from common.system.limit_log import limited, log_limit
from tests.support.pem_certificates import made
from worker.agent.image_volumes import with_image_volumes
from worker.build import solve
from worker.images.held import held_image
from worker.metrics import counters
from worker.router import certificates, workers
from worker.runtime.userns_remap import Range, mappings_of


@pytest.fixture(autouse=True)
def _nothing_is_logged_yet():
    log_limit.cache_clear()


def test_a_limit_is_logged_once_and_only_if_it_is_exceeded(caplog):
    assert {limited(items, 2, "letters fit") for items in ("ab", "abc", "abc")} == {("a", "b")}
    assert caplog.messages == ["only 2 of 3 letters fit"]


def test_interfaces_without_metrics_are_logged(caplog):
    uplinks = SimpleNamespace(read=lambda: {f"eth{number}": () for number in range(33)})
    assert len(counters.read_host(uplinks).interfaces) == 32
    assert "only 32 of 33 uplinks" in caplog.text


def test_containers_without_process_states_are_logged(caplog, monkeypatch):
    monkeypatch.setattr(counters, "_counters", Mock())
    monkeypatch.setattr(counters, "_report", Mock())
    cgroups = SimpleNamespace(processes=lambda _: range(counters.PROCESSES_MAX // 2))
    counters.read_containers(lambda: cgroups, [Mock()] * 3)
    assert "only 2 of 3 containers have metrics of process states" in caplog.text


def test_unmapped_id_ranges_are_logged(caplog):
    mappings_of([Range(owner="x", first=1000, size=1)] * 121, {"x"})
    assert "only 120 of 121 subordinate id ranges" in caplog.text


def test_unreported_volume_paths_are_logged(caplog):
    container = Mock(mounts=[Mock(destination=f"/{number}") for number in range(17)])
    container.config.spec = SimpleNamespace(mounts=(), image="db:1")
    status = TaskStatus(container_status=ContainerStatus(container_id="c"))
    assert len(with_image_volumes(lambda _: container, status).container_status.image_volumes) == 16
    assert "only 16 of 17 VOLUME paths of image db:1" in caplog.text


def test_unreported_names_of_an_image_are_logged(caplog):
    config = Mock(os="linux", architecture="amd64", variant="")
    held_image(Mock(id="abc", names=[f"app:{tag}" for tag in range(51)], config=config))
    assert "only 50 of 51 names of image abc" in caplog.text


def test_a_build_says_once_that_it_has_further_warnings():
    build = solve.Build(*[Mock()] * 8)
    for line in range(solve.WARNINGS_MAX + 2):
        build._warn(f"warning {line}", line)
    [last] = build.progress.warned.call_args_list[solve.WARNINGS_MAX :]
    assert last.args[0] == "further warnings are not shown"


def test_a_name_that_cannot_have_its_rsa_certificate_is_logged(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(certificates, "EXCLUDED_MAX", 1)
    own = made("own", "a.shop.test", "b.shop.test", key=rsa.generate_private_key(65537, 2048))
    found = {"*.shop.test": made("any", "*.shop.test"), "a.shop.test": own, "b.shop.test": own}
    pems = {host: certificate.pem + certificate.key_pem for host, certificate in found.items()}
    certificates.Certificates(tmp_path).write_all(pems, 1e9)
    assert "use ECDSA for b.shop.test" in caplog.text


@pytest.mark.parametrize("surplus", [0, 1])
async def test_a_reload_that_closes_connections_is_logged(surplus, tmp_path, monkeypatch, caplog):
    for name, fake in (("find_program", Mock()), ("Code", Mock()), ("leave_service", AsyncMock())):
        monkeypatch.setattr(workers, name, fake)
    router = workers.Workers(tmp_path, Mock())
    router._run = AsyncMock(return_value=(0, ""))
    router._watch, router._is_alive, router._signal = Mock(), Mock(), Mock()
    for number in range(workers.REPLACED_MAX + 1 + surplus):
        (tmp_path / f"{number}.pid").write_text(str(number))
        await router.start(number)
    assert caplog.text.count("closing connections") == router._signal.call_count == surplus
