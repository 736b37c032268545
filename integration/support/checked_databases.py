"""PostgreSQL and SQLite as services that check their own consistency, and clients that write to every running copy.

Each transaction inserts a row and rewrites one of many others, so that a mix of two states shows.
"""

import contextlib
import itertools
import socket
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from pg8000.exceptions import DatabaseError
from pg8000.native import Connection

from integration.support import postgres
from integration.support.acknowledged_rows import Row, Session
from integration.support.encrypted_hosts import in_namespace
from integration.support.host import Host

Query = Callable[[str], str]
"""Runs statements, and returns the single value that they select, if any."""
PACKAGES = (*postgres.PACKAGES, "sqlite3")
COUNTERS = 2000
INSERT_PAUSE_SECONDS, CONNECT_PAUSE_SECONDS = 0.04, 0.25
QUERY_SECONDS_MAX = 30.0
UNREACHABLE_MILLISECONDS = 3000
SQLITE_PORT = 5433
_SCHEMA = f"""create table inserts (id integer primary key);
create table counters (id integer primary key, n integer, padding text);
create index by_n on counters (n);
with recursive ids(id) as (select 0 union all select id + 1 from ids where id + 1 < {COUNTERS})
insert into counters select id, 0, '{"x" * 500}' from ids;""".replace("\n", " ")
_IS_BALANCED = "select (select sum(n) from counters) - (select count(*) from inserts)"
# pg_checksums needs a clean shutdown, so crash recovery runs first, in single-user mode.
_START_POSTGRES = f"""set -e
export PATH=/usr/lib/postgresql/15/bin:/usr/bin PGDATA=/data/pgdata
single() {{ postgres --single -c exit_on_error=on postgres >/dev/null; }}
if [ ! -e $PGDATA ]; then
    initdb -U postgres --auth=trust --locale=C --data-checksums --waldir=/tmp/wal --wal-segsize=1 --no-sync
    echo 'host all all all trust' >>$PGDATA/pg_hba.conf
    printf '%s\\n' recovery_init_sync_method=syncfs shared_buffers=1MB min_wal_size=2MB max_wal_size=3MB \\
        checkpoint_warning=0 log_checkpoints=off jit=off >>$PGDATA/postgresql.conf
    printf '%s\\n' "{_SCHEMA}" 'create extension amcheck' 'update pg_database set datistemplate = false' \\
        'drop database template0' 'drop database template1' | single
    busybox sync -f $PGDATA
fi
busybox rm -f $PGDATA/postmaster.pid
single </dev/null
pg_checksums --check && checksums=ok || checksums=failed
exec postgres -c listen_addresses='*' -c unix_socket_directories= -c app.checksums=$checksums
"""
_START_SQLITE = f"""set -e
[ -e /data/db ] || sqlite3 /data/db "pragma journal_mode = wal; {_SCHEMA}"
exec busybox nc -ll -p {SQLITE_PORT} -e sh -c 'exec sqlite3 -batch -bail /data/db 2>&1'
"""
_POSTGRES_UNAVAILABLE = ("08", "53", "57")
"""Classes of SQLSTATE: connection, resources, shutdown. Any other error counts as damage."""
_SQLITE_UNAVAILABLE = ("is locked", "disk is full", "disk I/O error", "unable to open")


@contextlib.contextmanager
def _connect_postgres(stream: socket.socket) -> Iterator[Query]:
    try:
        with Connection("postgres", sock=stream, ssl_context=False) as connection:
            yield lambda sql: "".join(str(value) for [value] in connection.run(sql) or ())
    except DatabaseError as error:
        if not error.args[0]["C"].startswith(_POSTGRES_UNAVAILABLE):
            raise AssertionError(f"PostgreSQL: {error}") from error
        raise


@contextlib.contextmanager
def _connect_sqlite(stream: socket.socket) -> Iterator[Query]:
    def query(sql: str) -> str:
        stream.sendall(f"{sql};\n.print done\n".encode())
        output = ""
        for line in lines:
            if line == "done\n":
                return output.strip()
            output += line
            is_error = "error" in line.lower()
            assert not is_error or any(map(line.count, _SQLITE_UNAVAILABLE)), f"SQLite: {output}"
        raise ConnectionError(output)

    with stream.makefile() as lines:
        query(
            "pragma busy_timeout = 5000; pragma synchronous = full; pragma wal_autocheckpoint = 50"
        )
        yield query


@dataclass(frozen=True, kw_only=True)
class Database:
    name: str
    port: int
    volumes: Mapping[str, str]
    """The mount point of each. It must be writable for the image's user."""
    script: str
    connect: Callable[[socket.socket], contextlib.AbstractContextManager[Query]]
    select_ids: str
    checks: Mapping[str, str]
    """Queries, and their results in a consistent database."""

    @property
    def volume(self) -> str:
        """The first volume, which stands for all."""
        return next(iter(self.volumes))


POSTGRES = Database(
    name="postgres",
    port=postgres.PORT,
    volumes={"pgdata": "/data", "pgwal": "/tmp"},
    script=_START_POSTGRES,
    connect=_connect_postgres,
    select_ids="select coalesce(string_agg(id::text, ' '), '') from inserts",
    checks={
        "show app.checksums": "ok",
        "select msg from pg_class, verify_heapam(oid) where relkind = 'r'": "",
        "select bt_index_parent_check(oid, true)::text from pg_class"
        " where relkind = 'i' and relnamespace = 'public'::regnamespace": "",
        _IS_BALANCED: "0",
    },
)
SQLITE = Database(
    name="sqlite",
    port=SQLITE_PORT,
    volumes={"sqlite": "/data"},
    script=_START_SQLITE,
    connect=_connect_sqlite,
    select_ids="select group_concat(id, ' ') from inserts",
    checks={"pragma integrity_check": "ok", _IS_BALANCED: "0"},
)


class Writers:
    """One client for each host, which writes whenever the database answers there, whatever the managers say."""

    def __init__(self, database: Database, hosts: Sequence[Host]) -> None:
        self.database, self._hosts = database, hosts
        self.sessions: list[Session] = []
        self._ids = itertools.count(1)
        self._stop = threading.Event()
        self._clients: list[Future[None]] = []

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with ThreadPoolExecutor(len(self._hosts)) as pool:
            self._clients = [pool.submit(self._run, host) for host in self._hosts]
            try:
                yield
            finally:
                self._stop.set()
        self.raise_failure()

    def raise_failure(self) -> None:
        """Fails if a client has found damage."""
        for client in filter(Future.done, self._clients):
            client.result()

    def node_since(self, moment: float) -> str:
        """The node that has accepted a write since then; "" if none has."""
        last = self.sessions[-1] if self.sessions else None
        return last.node if last and last.inserted and last.inserted[-1].sent_at > moment else ""

    def _run(self, host: Host) -> None:
        while not self._stop.wait(CONNECT_PAUSE_SECONDS):
            with (
                contextlib.suppress(*postgres.UNAVAILABLE),
                in_namespace(Path("/run/netns", host.client), socket.AF_INET) as stream,
            ):
                detect_lost_host(stream)
                stream.settimeout(postgres.CONNECT_SECONDS_MAX)
                stream.connect((host.address, self.database.port))
                stream.settimeout(QUERY_SECONDS_MAX)
                with self.database.connect(stream) as query:
                    self._write(query, self._open_session(query, host.hostname))

    def _open_session(self, query: Query, node: str) -> Session:
        found = frozenset(map(int, query(self.database.select_ids).split()))
        session = Session(node=node, opened_at=time.time(), found=found)
        self.sessions.append(session)
        for sql, expected in self.database.checks.items():
            result = query(sql)
            assert result == expected, f"{self.database.name} on {node}: {sql}: {result}"
        return session

    def _write(self, query: Query, session: Session) -> None:
        while not self._stop.wait(INSERT_PAUSE_SECONDS):
            row, sent_at = next(self._ids), time.time()
            update = f"update counters set n = n + 1 where id = {row * 7919 % COUNTERS}"
            query(f"begin; insert into inserts values ({row}); {update}; commit")
            session.inserted.append(Row(id=row, sent_at=sent_at, acknowledged_at=time.time()))


def detect_lost_host(stream: socket.socket) -> None:
    """Ends the connection soon after a power cut, but not because the database is slow or frozen."""
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 1)
    stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 1)
    stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNREACHABLE_MILLISECONDS)
