"""PostgreSQL for tests: an image built from Debian's packages, and a client that records acknowledged inserts."""

import contextlib
import functools
import io
import itertools
import socket
import tarfile
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from pg8000.exceptions import DatabaseError, InterfaceError
from pg8000.native import Connection

from integration.support.debian_image import root_of
from integration.support.encrypted_hosts import in_namespace
from integration.support.host import Host

IMAGE = "postgres:15"
PORT = 5432
DATA = "/data"
DAEMON_UID = 1
PACKAGES = ("postgresql-15",)
UNNEEDED = ("usr/lib/postgresql/15/lib/bitcode", "usr/share/bash-completion")
ENTRYPOINT = f"""#!/bin/sh
set -e
export PATH=/usr/lib/postgresql/15/bin:/usr/bin PGDATA={DATA}/pgdata

if [ ! -s $PGDATA/PG_VERSION ]; then
    initdb --username=postgres --auth=trust --locale=C --wal-segsize=1 --no-sync
    echo 'host all all all trust' >>$PGDATA/pg_hba.conf
    busybox sync -f $PGDATA
fi
exec postgres -c recovery_init_sync_method=syncfs -c listen_addresses='*' -c unix_socket_directories= \\
    -c shared_buffers=8MB -c max_wal_size=8MB -c app.node="$NODE" -c app.revision="$REVISION"
"""
"""Like the official image, it creates a new database in an empty volume: a lost volume shows as lost rows."""
CONNECT_SECONDS_MAX = 0.5
QUERY_SECONDS_MAX = 3.0
INSERT_PAUSE_SECONDS = 0.02
UNAVAILABLE = (OSError, InterfaceError, DatabaseError)
"""What a client gets from a database that is stopped, starting or shutting down."""


@functools.cache
def image_archive(packages: Sequence[str] = PACKAGES) -> bytes:
    """The image's root file system."""
    written = io.BytesIO()
    with (
        tarfile.open(fileobj=io.BytesIO(root_of(packages))) as root,
        tarfile.open(fileobj=written, mode="w") as archive,
    ):
        for member in root:
            if not member.name.startswith(UNNEEDED):
                archive.addfile(member, root.extractfile(member) if member.isreg() else None)
        script = tarfile.TarInfo("entrypoint")
        script.mode, script.size = 0o755, len(ENTRYPOINT)
        archive.addfile(script, io.BytesIO(ENTRYPOINT.encode()))
        data = tarfile.TarInfo(DATA.lstrip("/"))
        data.type, data.mode, data.uid, data.gid = tarfile.DIRTYPE, 0o700, DAEMON_UID, DAEMON_UID
        archive.addfile(data)
    return written.getvalue()


def import_image(host: Host, archive: Path) -> None:
    """Imports the image from a file with the content of ``image_archive``."""
    changes = ('CMD ["/entrypoint"]', f"USER {DAEMON_UID}:{DAEMON_UID}", "STOPSIGNAL SIGINT")
    host.ctl("image", "import", *(f"--change={change}" for change in changes), str(archive), IMAGE)


@dataclass(frozen=True, kw_only=True)
class Server:
    """The server that answered a query, by its own account."""

    node: str
    revision: int
    started_at: str


class DataLossError(AssertionError):
    """The database lacks rows whose inserts it has acknowledged."""


class Client:
    """Connects to the published port of each host in turn."""

    def __init__(
        self, hosts: Sequence[Host], port: int = PORT, pause_seconds: float = INSERT_PAUSE_SECONDS
    ) -> None:
        self._port, self._pause_seconds = port, pause_seconds
        self._hosts = itertools.cycle(hosts)
        self._ids = itertools.count(1)
        self.acknowledged: list[int] = []
        self._acknowledged_at: dict[int, float] = {}
        self._lost: set[int] = set()

    def expected(self) -> dict[int, float]:
        """The rows that the database must have, and when it acknowledged each."""
        return {
            row: at for row, at in self._acknowledged_at.copy().items() if row not in self._lost
        }

    def accept_loss(self, since: float, until: float) -> None:
        """Stops expecting the rows that were acknowledged between these times."""
        times = self._acknowledged_at.copy()
        self._lost |= {row for row, at in times.items() if since <= at <= until}

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        """Inserts rows in the background, and reconnects after every failure."""
        stop = threading.Event()
        thread = threading.Thread(target=self._write, args=(stop,), name="inserts")
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    def _write(self, stop: threading.Event) -> None:
        while not stop.wait(self._pause_seconds):
            with contextlib.suppress(*UNAVAILABLE), self.connect() as connection:
                connection.run("create table if not exists inserts (id integer primary key)")
                while not stop.wait(self._pause_seconds):
                    row = next(self._ids)
                    connection.run(f"insert into inserts values ({row})")
                    self._acknowledged_at[row] = time.time()
                    self.acknowledged.append(row)

    def verify(self) -> Server | None:
        """Checks that all rows acknowledged so far are present; returns None if the database does not answer.

        Raises:
            DataLossError: rows are missing.
        """
        expected = set(self.acknowledged) - self._lost
        try:
            with self.connect() as connection:
                [[node, revision, started_at, has_table]] = connection.run(
                    "select current_setting('app.node'), current_setting('app.revision'),"
                    " pg_postmaster_start_time()::text, to_regclass('inserts') is not null"
                )
                query = "select string_agg(id::text, ' ') from inserts"
                ids = connection.run(query)[0][0] if has_table else None
        except UNAVAILABLE:
            return None
        if missing := expected - set(map(int, (ids or "").split())):
            raise DataLossError(
                f"the database on {node} lacks {len(missing)} of {len(expected)} acknowledged rows"
                f" (ids {min(missing)} to {max(missing)})"
            )
        return Server(node=node, revision=int(revision), started_at=started_at)

    @contextlib.contextmanager
    def connect(self) -> Iterator[Connection]:
        """A connection through the next host."""
        host = next(self._hosts)
        with in_namespace(Path("/run/netns", host.client), socket.AF_INET) as stream:
            stream.settimeout(CONNECT_SECONDS_MAX)
            stream.connect((host.address, self._port))
            stream.settimeout(QUERY_SECONDS_MAX)
            with Connection("postgres", sock=stream, ssl_context=False) as connection:
                yield connection
