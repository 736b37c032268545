"""Passes a request to a task, or to the worker that has replaced this one. Pure."""

from collections.abc import Iterator
from typing import Final

from worker.router import unanswered
from worker.router.pool import GRPC, UNUSED, Backend
from worker.router.rules import grpc_errors, streams
from worker.router.rules.terms import Machine, has

TASK_COOKIE: Final = "swarmd-task"
HAS_SESSION: Final = f"{has('sticky')} {{ req.cook({TASK_COOKIE}) -m found }}"
RETRIES: Final = 3
NEXT: Final = "next"
"""The backend and the socket by which a replaced worker hands requests to the current one."""


def backend_choice() -> Iterator[str]:
    """The last lines of a frontend: they choose the backend in ``txn.to``, or its twin."""
    yield "acl grpc req.hdr(content-type) -m beg application/grpc"
    yield "acl grpc_web req.hdr(content-type) -m beg application/grpc-web"
    yield f"use_backend %[var(txn.to)]{GRPC} if grpc !grpc_web"
    yield "use_backend %[var(txn.to)]"
    yield streams.FRONTEND_RULE
    is_sticky = "{ var(txn.sticky) -m found }"
    # The cookie's option "nocache" would do this, but examines the responses of all routes.
    yield f"http-after-response add-header cache-control private if {is_sticky} {{ res.cook({TASK_COOKIE}) -m found }}"
    # Services that share a host name must not overwrite each other's cookie.
    yield (
        f'http-after-response replace-header set-cookie "^({TASK_COOKIE}=[0-9a-f]*; path=)/(.*)" '
        f'"\\1%[var(txn.sticky)]\\2" if {is_sticky}'
    )


def next_backend(protocol: str) -> Iterator[str]:
    """The lines of the backend that leads to the current worker."""
    yield from unanswered.backend_lines()
    yield f"server {NEXT} unix@/{NEXT}.sock send-proxy-v2{protocol}"


def task_backend(
    machine: Machine, backend: Backend, *, is_grpc: bool, may_be_sticky: bool
) -> Iterator[str]:
    """The lines of a backend of the pool, or of its twin."""
    pool = ""
    if is_grpc:
        yield "http-reuse always"  # else a connection belongs to one client, and outlasts its slot
        yield "default-server proto h2"
        yield from streams.grpc_rules()
        yield from grpc_errors.counting_rules()
        yield from unanswered.backend_lines()
    else:
        if may_be_sticky:
            # The value is derived from the task's address, so every router understands it.
            yield f"cookie {TASK_COOKIE} insert indirect httponly secure dynamic"
            yield f"dynamic-cookie-key {TASK_COOKIE}"
            yield "ignore-persist unless { var(txn.sticky) -m found }"
        # A POST fails if the task closes an idle connection just then, which many servers do after 2 or 5 seconds.
        yield "default-server pool-purge-delay 500ms"
        # A GET may be what crashes its task, so it is repeated only once. That must not meet another idle connection
        # that is being closed, so it asks for a pool of its own. Before 3.0, "sni" names the pool, even without TLS.
        # In "default-server", HAProxy 3.0 would ignore it.
        pool = f" {'pool-conn-name' if machine.version >= (3, 0) else 'sni'} {unanswered.ATTEMPT}"
        yield from unanswered.backend_lines(repeats_reads=True)
    for number, target in enumerate(backend.slots):
        weight = " weight 0" if number in backend.sticky_only else ""
        yield f"server s{number} {target or f'{UNUSED} disabled'}{weight}{pool}"
