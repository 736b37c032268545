"""Sets the headers of a route on its responses, and keeps those of a protected route out of shared caches. Pure.

The rules run in the frontend that has found the route, so they also see its own pages, and the responses of requests
that were queued. A worker that hands a request to its successor leaves them to that one.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from common.protocol.network_records import HostRecord
from worker.router import maps
from worker.router.rules.records import Record
from worker.router.rules.terms import has

RESERVED_BYTES: Final = 1024
"""A body fills a buffer before any rule runs, except for this much. It is HAProxy's default."""
MORE_BYTES: Final = 7 * 1024
"""Added to the buffers and to their reserve only if a route needs it, because larger buffers slow every request."""
SHORT_BYTES: Final = 500
"""Headers that fit into ``RESERVED_BYTES`` beside those of all other options."""
_BYTES_PER_FIELD: Final = 8
SCRIPT_FILE: Final = "headers.lua"
"""It must be loaded before the other scripts."""
SCRIPT: Final = r"""
local function set_headers(lines, target, remove, add)
  for name in lines:gmatch("([^:]+):[^\n]*\n") do remove(target, name:lower()) end
  for name, value in lines:gmatch("([^:]+):([^\n]*)\n") do
    if value ~= "" then add(target, name:lower(), value) end
  end
end

-- No rule can take a header's name from a variable, and in HAProxy 2.6 "http-after-response" runs no Lua action.
core.register_fetches("set_headers", function(txn)
  set_headers(txn:get_var("txn.lines"), txn.http, txn.http.res_del_header, txn.http.res_add_header)
  return true
end)

-- "done" runs those rules in the middle of an action, where the fetch would deadlock. So the reply of any action gets
-- its headers first. It keeps its own Cache-Control.
local function done(txn, reply)
  local lines = txn:get_var("txn.lines")
  if lines and reply then
    txn:unset_var("txn.lines")
    local caching = reply.headers["cache-control"]
    set_headers(lines, reply, reply.del_header, reply.add_header)
    reply.headers["cache-control"] = caching
  end
  txn.done = nil
  if reply then return txn:done(reply) end
  return txn:done()
end

local register_action = core.register_action
function core.register_action(name, stages, action, ...)
  register_action(name, stages, function(txn, ...)
    txn.done = done
    return action(txn, ...)
  end, ...)
end
"""
_HEADERS: Final = Record("headers", maps.HEADER_FIELDS)
EARLY_EXIT: Final = f"http-after-response allow unless {has('backend')}"
"""The only such rule that the response of a route without options passes."""
_FOR_CDNS: Final = ("-cache-control -m end", "surrogate-control", "edge-control", "x-accel-expires")
"""A CDN prefers these to ``Cache-Control``. The first covers ``CDN-Cache-Control`` and its variants for one vendor."""


def need_more_bytes(hosts: Iterable[HostRecord]) -> bool:
    """Whether a route has long headers."""
    return any(
        sum(len(one.encode(errors="replace")) + _BYTES_PER_FIELD for one in served.route.headers)
        > SHORT_BYTES
        for host in hosts
        for served in host.routes
    )


def header_lookup() -> Iterator[str]:
    """The request takes its headers along, because the map may have changed by the time of its response."""
    yield from _HEADERS.load(f"var(txn.id),map_str({maps.HEADERS})")
    yield _HEADERS.unpack("lines", ",b64dec")


def response_rules() -> Iterator[str]:
    """For ``http-after-response``."""
    yield f"allow unless {has('id')} || {has('private')}"
    yield from (f"del-header {name} if {_HEADERS.has(name)}" for name in maps.COMMONLY_REMOVED)
    for name in maps.COMMONLY_SET:
        yield f"set-header {name} %[{_HEADERS.field(name)},b64dec] if {_HEADERS.has(name)}"
    # Headers that are meant for a site's content must not make a refusal cacheable, such as one client's 429.
    is_refusal = "{ status ge 300 } { res.hdr(cache-control) -m str no-store }"
    yield f"set-var(txn.no_store) bool(1) if {has('id')} {is_refusal}"
    yield f"set-var(txn.lines) lua.set_headers if {has('lines')}"
    yield f"set-header cache-control no-store if {has('no_store')}"
    yield f"allow unless {has('private')} || {has('no_store')}"
    # A cache that "allow" admits by its own address could fetch the response for any of its visitors.
    is_for_all = f"{has('untrusted_proxy')} !{{ fc_rcvd_proxy }} !{has('salt')} !{has('auth')}"
    yield f"allow if {is_for_all} {{ res.hdr(cache-control) -i -m reg '^(public$|s-maxage=)' }}"
    yield from (f"del-header {name}" for name in _FOR_CDNS)
    yield r"replace-value cache-control '(?i)^(public|s-maxage|private)\s*(=.*)?$' private"
    # In each line, because some caches read only one.
    yield r"replace-header cache-control '(?i)^(?!private(?:,|$)|no-store$)(.*)' 'private, \1'"
    yield "add-header cache-control private unless { res.fhdr(cache-control) -m found }"
