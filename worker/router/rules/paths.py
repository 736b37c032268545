"""Finds the route of a request on a host whose routes have paths. Pure.

Servers normalize a path in different ways, and a task may be a proxy in front of another server. A *reading* is what
any sequence of their steps makes of a path. A request passes only if its readings lead to one route, so that no
spelling gets around a route's protection. Most paths have one reading, and never reach the Lua action.
"""

from collections.abc import Iterator
from typing import Final

from common.routes.labels import PATH_CHARACTERS_MAX
from worker.router import maps
from worker.router.rules.clients import NETWORK
from worker.router.rules.terms import has, page

SCRIPT_FILE: Final = "paths.lua"
READINGS_MAX: Final = 128
READINGS_BYTES_MAX: Final = 32 * 1024
"""With ``READINGS_MAX``, this bounds the CPU time of a request."""
WORK_PER_READING: Final = 100
"""Besides its bytes. A million of this unit hold the lock of all Lua actions for 50 to 100 ms."""
FREE_WORK: Final = 1500
"""Of each request: enough for a path such as ``/@scope%2fname``, and cheaper than a TLS handshake."""
CLIENT_WORK_MAX, ROUTER_WORK_MAX = 500_000, 2_000_000
"""Beyond that, in each second."""
_PLAIN_ESCAPE: Final = "2[0-246-9a-c]|3[acde]|40|5[bde]|60|7[b-d]|[89a-f][0-9a-f]"
"""Decoded, these neither belong to the path of a route nor mean something to a server."""
_UNUSUAL: Final = rf"[\x00-\x20#;\x5c]|//|/\.\.?(/|$)|/%20|%20(/|$)|%(?!{_PLAIN_ESCAPE})"

_CODE: Final = r"""
local routes = Map.new(PATHS, Map._beg)

-- The search for a plain text is much faster than that for the pattern.
local function replacer(start, pattern, by)
  return function(path) return path:find(start, 1, true) and path:gsub(pattern, by) or path end
end

local function decoder(is_decoded)
  local characters = {}
  for code = 0, 255 do
    local character = string.char(code)
    if is_decoded(character) then characters[("%02x"):format(code)] = character:lower() end
  end
  return replacer("%", "%%(%x%x)", characters)
end

local function cutter(character)
  return function(path) return path:sub(1, (path:find(character, 1, true) or 0) - 1) end
end

local function remove_dot_segments(path)
  if not path:find("/.", 1, true) then return path end
  local kept = {}
  for segment in path:gmatch("/[^/]*") do
    if segment == "/.." then kept[#kept] = nil elseif segment ~= "/." then kept[#kept + 1] = segment end
  end
  return table.concat(kept)
end

local function trim_segments(path)
  if not path:find(" ", 1, true) then return path end
  -- The frontier keeps the search linear.
  return ((path .. "/"):gsub("/ +", "/"):gsub("%f[ ] +/", "/"):sub(1, -2))
end

local decode = decoder(function() return true end)
local decode_dots = decoder(function(character) return character == "." end)

-- Parsers of URLs skip tabs and line breaks, and take what follows two slashes for a host name.
local function split_url(path)
  return (path:match("^[^?#]*"):gsub("[\t\r\n]", ""):gsub("^//[^/]*/?", "/"))
end

-- As the WHATWG standard does, and so browsers and Node.
local function parse_url(path)
  local slashed = path:gsub("[\t\r\n]", ""):gsub("\\", "/"):gsub("^///+", "//")
  return remove_dot_segments(decode_dots(split_url(slashed)))
end

local remove_parameters = replacer(";", ";[^/]*", "")
local steps = {
  decode,
  decoder(function(character) return character ~= "/" end),
  remove_parameters, remove_dot_segments, trim_segments,
  cutter(";"), cutter("?"), cutter("#"), cutter("\0"),
  replacer("\\", "\\", "/"), replacer("//", "//+", "/"), split_url, parse_url,
}

-- The path as the routes are matched against it.
local function normalized(path)
  return (remove_parameters(decode(path)):gsub("[/\\]+", "/"))
end

local function fields_of(route)
  local fields = {}
  for field in (route or ""):gmatch("|([^|]*)") do fields[#fields + 1] = field ~= "-" and field end
  return fields
end

local function is_protected(route)
  for place, field in ipairs(fields_of(route)) do
    if field and not HARMLESS[place] then return true end
  end
  return false
end

local second, work_of_all, work_by_client

local function may_work(client, work)
  local now = core.now().sec
  if second ~= now then second, work_of_all, work_by_client = now, 0, {} end
  local own = (work_by_client[client] or 0) + work
  if own > CLIENT_WORK_MAX or work_of_all + work > ROUTER_WORK_MAX then return false end
  work_of_all, work_by_client[client] = work_of_all + work, own
  return true
end

local function examine(txn)
  local host, path = txn:get_var("txn.host"), txn.sf:path()
  local readings_left, bytes_left = READINGS_MAX, READINGS_BYTES_MAX
  local client, free_work = txn:get_var("txn.network"), FREE_WORK

  local function affords(reading)
    local work = WORK_PER_READING + #reading
    free_work = free_work - work
    if free_work >= 0 or may_work(client, work) then return true end
    txn:set_var("txn.throttled", true)
  end
  if not affords(path) then return end

  local function route_of(reading)
    return routes:lookup(host .. reading:sub(1, MATCHED_CHARACTERS) .. "/")
  end
  local route = route_of(normalized(path:lower()))
  local prefix = fields_of(route)[PREFIX]

  local function leads_to_route(reading)
    local own = route_of(reading)
    -- A server that takes "/%61pi" or "/api;v=1" literally stays in the enclosing route, which must be open.
    return own == route or not is_protected(own) and route_of(normalized(reading)) == route
  end

  local function is_unambiguous(base, rest)
    local readings, is_known = {rest:lower()}, {[rest:lower()] = true}
    for _, reading in ipairs(readings) do
      readings_left, bytes_left = readings_left - 1, bytes_left - #reading
      if readings_left < 0 or bytes_left < 0 then return false end
      if not (affords(reading) and leads_to_route(base .. reading)) then return false end
      for _, step in ipairs(steps) do
        local another = step(reading)
        if not is_known[another] then is_known[another], readings[#readings + 1] = true, another end
      end
    end
    return true
  end

  local function passes(one)
    return is_unambiguous("", one) and (not prefix or is_unambiguous(prefix, one:sub(#prefix + 1)))
  end

  if not passes(path) then
    if txn:get_var("txn.throttled") then return end
    -- Clients that join URLs carelessly send "//api". With one slash, no server takes "api" for a host name.
    local merged, kept = path:gsub("^/[/\\]+", "/"), #(prefix or "")
    merged = merged:sub(1, kept) .. merged:sub(kept + 1):gsub("^/[/\\]+", "/")
    if merged == path or not passes(merged) then return end
    txn.http:req_set_path(merged)
  end
  txn:set_var("txn.path", normalized(path:lower()):sub(1, MATCHED_CHARACTERS) .. "/")
end

core.register_action("examine_path", {"http-req"}, examine)
"""
_PLACES: Final = {name: place for place, name in enumerate(maps.Options._fields, 1)}
_CONSTANTS: Final = {
    "PATHS": f'"{maps.PATHS}"',
    "PREFIX": _PLACES["prefix"],
    "HARMLESS": "{" + ", ".join(f"[{_PLACES[name]}] = true" for name in maps.HARMLESS) + "}",
    "MATCHED_CHARACTERS": 2 * PATH_CHARACTERS_MAX + 1,  # a key of the map has up to two paths
    "READINGS_MAX": READINGS_MAX,
    "READINGS_BYTES_MAX": READINGS_BYTES_MAX,
    "WORK_PER_READING": WORK_PER_READING,
    "FREE_WORK": FREE_WORK,
    "CLIENT_WORK_MAX": CLIENT_WORK_MAX,
    "ROUTER_WORK_MAX": ROUTER_WORK_MAX,
}
SCRIPT: Final = "".join(f"local {name} = {value}\n" for name, value in _CONSTANTS.items()) + _CODE
"""Its action sets ``txn.path``, unless the path is ambiguous, it sets ``txn.throttled``, or it fails."""


def path_rules() -> Iterator[str]:
    """Replaces ``BY_PATH`` in ``txn.to`` by the value of a route."""
    has_paths = f"{{ var(txn.to) -m str {maps.BY_PATH} }}"
    yield from single_path_rules(has_paths, f"{{ var(txn.host),map_str({maps.GUARDED}) -m found }}")
    yield f"set-var(txn.path) path,lower,concat(/) if {has_paths} !{{ path_reg -i '{_UNUSUAL}' }}"
    yield f"set-var(txn.path) str(/) if {has_paths} !{has('path')} !{{ path -m found }}"
    yield f"{NETWORK} if {has_paths} !{has('path')}"
    yield f"lua.examine_path if {has_paths} !{has('path')}"
    yield f"return {page(429, 'Too Many Requests')} hdr retry-after 1 if {has('throttled')}"
    yield f"return {page(400, 'Bad Request')} if {has_paths} !{has('path')}"
    yield f"set-var(txn.to) var(txn.host),concat(,txn.path),map_beg({maps.PATHS}) if {has_paths}"
    yield f"return {page(404, 'Not Found')} if {has_paths}"
    yield "allow if { var(txn.to) -m beg b }"


def single_path_rules(condition: str, is_guarded: str = "") -> Iterator[str]:
    """Where the path decides who may pass, nothing else in a request may name another one."""
    # Servers disagree on where an authority with other characters ends, and so on where the path begins.
    is_target = r"{ url_reg -i '^(\*$|https?://[a-z0-9.:-]+(/|$))' }"
    yield f"return {page(400, 'Bad Request')} if {condition} !{{ url_beg / }} !{is_target}"
    # Some PHP frameworks take the path from these, and PHP reads all three separators alike.
    yield f"del-header '^x[-_.](original|rewrite)[-_.]url$' -m reg if {condition} {is_guarded}"
