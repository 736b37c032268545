"""Secrets in ``top`` and healthcheck output. The container is a process of the test, with the host's root."""

import os
import subprocess
from types import SimpleNamespace

import pytest

from common.model.container_spec import ContainerSpec, FileTarget, HealthConfig, SecretReference
from common.system.lag import Lag
from tests.support.fake_clock import FakeClock
from worker.containers.attach import Attacher
from worker.containers.health import OUTPUT_BYTES_MAX, HealthMonitor, ProbeBackends
from worker.containers.record import Container, ContainerConfig, ContainerState
from worker.containers.secret_masking import SecretMask, read_mask
from worker.runtime.bundle import ExecResult

VALUE, ENCODED = "long-pass/word 123", "long-pass%2Fword%20123"


def container_with(*paths):
    secrets = tuple(
        SecretReference(secret_id="s", secret_name="db", file=FileTarget(name=str(path)))
        for path in paths
    )
    config = ContainerConfig(name="web", spec=ContainerSpec(secrets=secrets))
    state = ContainerState.RUNNING
    return Container(
        id="c", config=config, image_id="i", created_at=0, pid=os.getpid(), state=state
    )


@pytest.fixture
def container(tmp_path):
    (tmp_path / "db").write_text(f"{VALUE}\n")
    return container_with(tmp_path / "db")


@pytest.mark.parametrize("arguments", ["", "aux", "-o pid,args"])
async def test_top_masks_both_forms(container, arguments):
    argv = ["sh", "-c", "echo; read line", VALUE, f"db://{ENCODED}@db"]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:  # noqa: ASYNC220 - it answers at once
        process.stdout.readline()

        async def processes(_):
            return [process.pid]

        live = SimpleNamespace(container=container, has_process=True)
        table = await Attacher(None, SimpleNamespace(processes=processes)).top(live, arguments)
    assert [row[-1] for row in table.processes] == [
        "sh -c echo; read line <secret> db://<secret>@db"
    ]


@pytest.mark.parametrize(
    ("before", "after"),
    [("wrong password ", "\n"), ("." * (OUTPUT_BYTES_MAX - 10), "")],
    ids=["whole", "cut"],
)
async def test_a_probe_is_masked_even_if_the_container_exits(container, tmp_path, before, after):
    async def run(*_, output_max_bytes, **__):
        (tmp_path / "db").unlink()
        return ExecResult(code=1, output=f"{before}{VALUE}\n".encode()[:output_max_bytes])

    backends = ProbeBackends(runtime=SimpleNamespace(exec=run), network=None, lag=Lag())
    check = HealthConfig(test=("CMD", "true"), timeout_seconds=1)
    monitor = HealthMonitor(check, backends, FakeClock(0.0), current=lambda: container, report=None)
    probe = await monitor._probe()
    assert (probe.exit_code, probe.output) == (1, f"{before}<secret>{after}")


async def test_odd_files_do_not_hinder_the_others(tmp_path):
    for name, text in {
        "short": "postgres",
        "part": "a-long-password-1",
        "whole": "a-long-password-12",
    }.items():
        (tmp_path / name).write_text(text)
    os.mkfifo(tmp_path / "pipe")
    container = container_with(tmp_path / "missing", tmp_path, *sorted(tmp_path.iterdir()))
    mask = await read_mask(container)
    assert (
        mask.apply(b"postgres a-long-password-12 a-long-password-1")
        == b"postgres <secret> <secret>"
    )


def test_no_cut_leaves_a_part_of_a_secret():
    mask, output = SecretMask([VALUE.encode()]), f"..{VALUE}.{ENCODED}..".encode()
    for end in range(len(output) + 1):
        for start in range(end + 1):
            shown = mask.apply(output, start, end).replace(b"<secret>", b"")
            assert shown == b"." * output.count(b".", start, end)


@pytest.mark.parametrize(
    ("secrets", "output", "expected"),
    [
        ([b"0123456789abcdef", b"89abcdefghijklmn"], b"0123456789abcdefghijklmn!", b"<secret>!"),
        ([b"key:\n  0123456789abcdef\n"], b"key:\r\n0123456789abcdef", b"key:\r\n<secret>"),
        ([b"\xff" * 16], b"\0\1" + b"\xff" * 16, b"\0\1<secret>"),
        ([b"0123456789abcde\n"], b"0123456789abcde\n", b"0123456789abcde\n"),
    ],
    ids=["overlapping", "other line breaks", "binary", "too short"],
)
def test_forms(secrets, output, expected):
    assert SecretMask(secrets).apply(output) == expected
