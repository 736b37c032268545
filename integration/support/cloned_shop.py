"""A small stack to clone and to rehearse on, and what its volume shows about who has used it.

Every task signs what it writes with the name of its service, so a write by a copy to production's volume would show.
"""

import contextlib
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from integration.support.backed_up import in_background
from integration.support.cluster import Cluster
from integration.support.host import Host, wait_until_gone

STACK, PORT = "shop", 8080
ROWS = ["ann", "bob", "ann"]
"""They do not permit a unique index."""
HOLD = """hold() {
    case $$ME in shop_*) return; esac
    touch /data/at-$$1; while [ -e /data/hold-$$1 ]; do sleep 0.1; done
}"""
"""A copy marks each step in its volume, and waits there for as long as the volume has a file for the step."""
SERVE = f"""{HOLD}; trap '[ $$RELEASE = 1 ] || hold removing; exit' TERM; hold starting
echo $$ME >>/data/writers; echo $$RELEASE >/data/release; httpd -h /data; sleep 9999 & wait"""
MIGRATE = f"""{HOLD}; echo $$ME >>/data/writers; hold migrating; echo $$RELEASE >>/data/schema
[ $$UNIQUE = False ] || ! sort /data/rows | uniq -d | sed 's/^/duplicate key /' | grep key"""
CHECK = """found=$$(wget -qO- http://shop_db/release); echo "the copy serves $$found"; [ $$found = $$WANTED ]"""
"""With production's name for the database."""


def compose_file(
    release: int, *, adds_index: bool = False, passes_check: bool = True, image: str = "hello:1"
) -> dict[str, Any]:
    def service(script: str, variables: dict[str, object], **deploy: object) -> dict[str, Any]:
        return {
            "image": image,
            "command": ["sh", "-c", script],
            "environment": {"ME": "{{.Service.Name}}", "RELEASE": release, **variables},
            "healthcheck": {"disable": True},
            "deploy": {"placement": {"constraints": ["node.role==worker"]}, **deploy},
        }

    probe = "wget -qO- http://127.0.0.1/release"
    quick = {"update_config": {"monitor": "100ms"}, "restart_policy": {"delay": "100ms"}}
    database = service(SERVE, {}, labels={"swarmd.drain": "100ms"}, **quick) | {
        "ports": [f"{PORT}:80"],
        "volumes": ["data:/data"],
        "secrets": ["password"],
        "healthcheck": {"test": probe, "interval": "1m", "start_period": "5m", "start_interval": "100ms"},
        "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
    }  # fmt: skip
    services = {
        "db": database,
        "migrate": service(MIGRATE, {"UNIQUE": str(adds_index)}) | {"volumes": ["data:/data"]},
        "smoke": service(
            CHECK,
            {"WANTED": release if passes_check else 0},
            labels={"swarmd.rehearse.check": "true"},
        ),
    }
    secrets = {"password": {"x-generate": 32}}
    return {"services": services, "volumes": {"data": {}}, "secrets": secrets}


class ClonedShop:
    """Release 1 runs once ``deploy`` has returned."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.manager = cluster, cluster["m1"]

    def deploy(self) -> None:
        self.manager.import_hello("1")
        self.manager.ctl(*self.deploy_command(1))
        (self.volume(STACK) / "rows").write_text("".join(f"{row}\n" for row in ROWS))

    def deploy_command(self, release: int, *flags: str, **changes: Any) -> list[str]:
        file = self.cluster.directory / "compose.json"
        file.write_text(json.dumps(compose_file(release, **changes)))
        return ["stack", "deploy", *flags, "-c", str(file), STACK]

    @contextlib.contextmanager
    def rehearsing(
        self, step: str, release: int, flag: str, **changes: Any
    ) -> Iterator[subprocess.Popen[str]]:
        """Runs a deploy whose copy waits at a step until ``resume``."""
        hold = self.volume(STACK) / f"hold-{step}"
        hold.touch()
        try:
            self.prepare_copy()
            command = self.deploy_command(release, flag, **changes)
            with in_background(self.manager, *command) as running:
                yield running
        finally:
            hold.unlink()

    def prepare_copy(self) -> None:
        """Waits until a standby, if there is one, has the files that tell a copy where to wait."""

        def lacking() -> list[Path]:
            wanted = {one.name for one in self.volume(STACK).glob("hold-*")}
            trees = self._paths("volumes/.standbys/*/trees/*/_data")
            return [tree for tree in trees if {one.name for one in tree.glob("hold-*")} != wanted]

        wait_until_gone("the outdated standby", lacking)

    def has_reached(self, step: str) -> bool:
        return bool(self._paths(f"volumes/{STACK}-*/_data/at-{step}"))

    def resume(self) -> None:
        for hold in self._paths(f"volumes/{STACK}-*/_data/hold-*"):
            hold.unlink(missing_ok=True)

    def _paths(self, pattern: str) -> list[Path]:
        hosts = self.cluster.hosts.values()
        return [path for host in hosts for path in host.data_root.glob(pattern)]

    def volume(self, stack: str) -> Path:
        """The files of a stack's only volume, of which there must be one copy."""
        [path] = self._paths(f"volumes/{stack}_data/_data")
        return path

    def lines(self, stack: str, name: str) -> list[str]:
        """A file of the volume, as the stack's database sees it."""
        return self.manager.ctl("exec", f"{stack}_db.1", "cat", f"/data/{name}").stdout.split()

    def served(self, name: str) -> list[str]:
        """A file as production's clients get it."""
        url = f"http://{self.manager.address}:{PORT}/{name}"
        return self.manager.from_client("curl", "-fs", "-m", "5", url, check=False).stdout.split()

    def clones(self) -> list[dict[str, Any]]:
        return self.manager.engine.get("/swarmd/clones")

    def last_rehearsal(self) -> dict[str, Any]:
        rehearsals = self.manager.engine.get(f"/swarmd/stacks/{STACK}")["Rehearsals"]
        return max(rehearsals, key=lambda one: one["CreatedAt"])

    def check_production(self) -> None:
        """No copy has written to its volume, and it has its rows."""
        files = self.volume(STACK)
        assert set((files / "writers").read_text().split()) == {"shop_db", "shop_migrate"}
        assert (files / "rows").read_text().split()[: len(ROWS)] == ROWS

    def leftovers(self) -> list[str]:
        """Whatever the managers or the hosts still have of any copy."""
        api = self.manager.engine
        names = [one["Name"] for one in self.clones()]
        for kind in ("services", "secrets", "configs"):
            names += (one["Spec"]["Name"] for one in api.get(f"/{kind}"))
        names += (one["Name"] for one in api.get("/networks"))
        names += (one["Name"] for one in api.get("/swarmd/volumes")["Volumes"])
        for host in self.cluster.hosts.values():
            names += _names_on(host)
        standbys = tuple(path.name for path in self._paths("volumes/.standbys/*"))
        hidden = (path for path in self._paths("volumes/.*") if path.name != ".standbys")
        staged = [str(path) for path in hidden if not path.name.endswith(standbys)]
        return [name for name in names if name.startswith(f"{STACK}-")] + staged


def _names_on(host: Host) -> Iterator[str]:
    yield from (one["Names"][0][1:] for one in host.engine.get("/containers/json", all="1"))
    yield from (one["Name"] for one in host.engine.get("/networks"))
    yield from (one.name for one in host.data_root.glob("volumes/*"))
