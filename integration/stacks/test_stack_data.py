"""A stack keeps its data when a mount changes, and its dependents can save theirs when it is removed."""

import json
import os
import subprocess
import sys
from pathlib import Path

from integration.support.host import Host


def test_the_printed_command_copies_the_data_and_a_dependent_stops_first(
    host: Host, tmp_path: Path
) -> None:
    host.ctl("tag", "hello:1", "busybox")
    (data := tmp_path / 'it\'s a, "b"').mkdir()
    (data / "rows").touch()
    os.chown(data / "rows", 70, 71)
    save = "sleep 1; (stat -c %n:%u:%g /data/*; wget -qO- db) >/out/last; exit"
    script = f"[ -e /data/rows ] || touch /data/fresh; trap '{save}' TERM; sleep 1d & wait"

    def deploy(source: object) -> str:
        service = {
            "image": "hello:1",
            "pull_policy": "never",
            "deploy": {"update_config": {"monitor": "100ms"}},
        }
        worker = {
            "command": ["sh", "-c", script],
            "healthcheck": {"disable": True},
            "depends_on": ["db"],
            "volumes": [f"{source}:/data", f"{tmp_path}:/out"],
        }
        text = json.dumps(
            {"services": {"db": service, "worker": service | worker}, "volumes": {"data": {}}}
        )
        return host.ctl("stack", "deploy", "-c", "-", "shop", text=text).stderr

    deploy(data)
    command = "\n".join(line for line in deploy("data").splitlines() if line.startswith("  "))
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment = host.release.environment | {"SWARM_HOST": host.socket, "PATH": path}
    subprocess.run(["sh", "-c", command], env=environment, check=True, timeout=60)
    assert "WARNING" not in deploy("data")
    host.ctl("stack", "rm", "shop")
    assert (tmp_path / "last").read_text().startswith("/data/rows:70:71\nHello")
