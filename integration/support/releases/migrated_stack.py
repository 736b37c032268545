"""A protected stack whose second release has a migration that destroys data."""

import hashlib
import os
from pathlib import Path

from integration.support.host import wait_for
from integration.support.releases.gated_stack import GatedStack, Json

_MIGRATION = """[ $$BUILD = 1 ] || {
  rm -rf /data/uploads
  dd if=/dev/urandom of=/data/table bs=1M count=%d conv=notrunc,fsync
  echo migrated | dd of=/data/rows conv=fsync
}"""


class MigratedStack:
    """Judges by the files that the running server has mounted."""

    def __init__(self, stack: GatedStack, megabytes: int = 1) -> None:
        self.stack, self._megabytes = stack, megabytes

    def release(self, build: int, name: str = "web", *, fails: bool = False):
        services = self.stack.with_migration(name, build)
        services[name]["deploy"]["replicas"] = 1
        services["migrate"]["command"][-1] += f"\n{_MIGRATION % self._megabytes}\nexit {fails:d}"
        for service in services.values():
            service["volumes"].append("data:/data")
        return self.stack.deploy(services, volumes={"data": {}})

    def set_up(self, *protect: str) -> dict[str, str]:
        """Deploys and protects the first release; returns its files."""
        self.release(1).expect_exit(0)
        self.stack.start("protect", "--yes", *protect).expect_exit(0)
        self.write("uploads/photo", b"photo")
        self.write("table", os.urandom(self._megabytes << 20))
        self.write("rows", b"a b c")
        return self.files()

    def host(self) -> str:
        """The host of the running server."""

        def look() -> list[str]:
            words = (
                "stack",
                "ps",
                "-f",
                "desired-state=running",
                "--format",
                "{{.Node}} {{.CurrentState}}",
            )
            lines = self.stack.manager.ctl(*words, self.stack.name, check=False).stdout.splitlines()
            return [line.split()[0] for line in lines if " Running" in line]

        return wait_for("the server", look, seconds=180)[0]

    def _directory(self) -> Path:
        return self.stack.cluster[self.host()].data_root / f"volumes/{self.stack.name}_data/_data"

    def write(self, name: str, data: bytes) -> None:
        path = self._directory() / name
        path.parent.mkdir(exist_ok=True)
        with path.open("wb") as file:
            file.write(data)
            file.flush()
            os.fsync(file.fileno())

    def files(self) -> dict[str, str]:
        """Without the log of starts."""
        root = self._directory()
        paths = (path for path in root.rglob("*") if path.is_file() and path.name != "builds")
        return {
            str(path.relative_to(root)): hashlib.sha256(path.read_bytes()).hexdigest()
            for path in paths
        }

    def builds(self) -> set[str]:
        """The builds that have started on this data."""
        return set((self._directory() / "builds").read_text().split())

    def latest(self) -> Json:
        return self.stack.manager.engine.get(f"/swarmd/stacks/{self.stack.name}")["Releases"][-1]
