"""The Lua actions with which HAProxy asks whether a request may pass. Pure.

An action that fails lets the request continue. So none of them denies: each sets a variable as its last step, and
``auth.py`` refuses a request that lacks it.
"""

from string import Template
from typing import Final

from worker.router.rules.queue import QUEUE_SECONDS, QUEUED_HEADER, RESUME_SOCKET

SCRIPT_FILE: Final = "auth.lua"
PASSWORD_SOCKET: Final = "passwords.sock"  # noqa: S105 - a file name
"""In ``CHROOT``; swarmd listens there."""
ANSWER_SECONDS: Final = 10
ANSWER_BYTES_MAX: Final = 16_000
"""Of the headers and the body that go to a client. They must fit into one buffer of HAProxy."""
PASSWORD_SECONDS: Final = 15
LOGIN_CHARACTERS_MAX: Final = 700
"""Of ``USER:PASSWORD`` in base64. htpasswd takes 255 bytes of each."""
LOGINS_PER_CLIENT_MAX, LOGINS_PER_ROUTE_MAX = 10, 50
"""How many different logins HAProxy passes to swarmd in a second."""
RIGHT, WRONG, BUSY = "right", "wrong", "busy"
IDENTITY_NAMES: Final = (
    *(f"remote-{one}" for one in ("user", "groups", "name", "email")),
    *(f"x-remote-{part}" for part in ("user", "group", "groups", "name", "email")),
    "x-vouch-user",
    *(
        f"x-forwarded-{one}"
        for one in ("user", "email", "groups", "preferred-username", "access-token")
    ),
)
IDENTITY_PREFIXES: Final = (
    "x-auth-request-",
    "x-authentik-",
    "x-webauth-",
    "x-vouch-idp-",
    "x-token-user-",
)

_FORWARD_AUTH: Final = r"""
local function set_of(words)
  local found = {}
  for word in words:gmatch("[%w-]+") do found[word] = true end
  return found
end

local HOP = "connection keep-alive proxy-connection te trailer transfer-encoding upgrade content-length "
-- Some services prefer X-Original-* to X-Forwarded-*. The others would change the answer's body or protocol.
local NOT_ASKED = set_of(HOP .. [[host x-forwarded-host expect content-type content-encoding accept-encoding range
  if-range if-match if-none-match if-modified-since if-unmodified-since http2-settings
  x-original-url x-original-uri x-original-method]])
local NOT_RELAYED = set_of(HOP .. "cache-control cdn-cache-control surrogate-control expires")
local IDENTITY = set_of("$identity_names")
local IDENTITY_PREFIXES = set_of("$identity_prefixes")

-- CGI and WSGI servers read an underscore as a hyphen, and PHP also a dot.
local function plain(name)
  return (name:gsub("%W", "-"))
end

local function is_identity(name)
  for prefix in pairs(IDENTITY_PREFIXES) do
    if name:sub(1, #prefix) == prefix then return true end
  end
  return IDENTITY[name]
end

core.register_action("remove_identity", {"http-req"}, function(txn)
  local listed = set_of(txn:get_var("txn.names"))
  for name in pairs(txn.http:req_get_headers()) do
    if listed[plain(name)] then txn.http:req_del_header(name) end
  end
  txn:set_var("txn.anonymous", true)
end)

local function question(txn, route, uri)
  local headers = txn.http:req_get_headers()
  local requested = txn:get_var("txn.requested") or txn:get_var("txn.host")
  local host = requested .. (headers.host[0]:match(":%d+$$") or "")
  local lines = {
    "GET " .. uri .. " HTTP/1.1", "host: " .. host, "connection: close", "$queued_header: " .. route,
    "x-forwarded-host: " .. host, "x-forwarded-method: " .. txn.sf:method(), "x-forwarded-uri: " .. txn.sf:pathq(),
  }
  for name, values in pairs(headers) do
    if not (NOT_ASKED[plain(name)] or name:find("^x%-swarmd%-")) then
      for at = 0, #values do lines[#lines + 1] = name .. ": " .. values[at] end
    end
  end
  return table.concat(lines, "\r\n") .. "\r\n\r\n"
end

-- HAProxy has parsed the head, so it is well-formed and bounded, and arrives at once.
local function read_head(socket)
  local status = tonumber((socket:receive("*l") or ""):match("^HTTP/1%.[01] ([1-5]%d%d)") or "")
  local fields = {}
  while status do
    local line = socket:receive("*l")
    if line == "" then return status, fields end
    local name, value = (line or ""):match("^([^:]+): ?(.*)$$")
    if not name then return end
    name = name:lower()
    -- The service's own sticky cookie would replace that of the route.
    if not (name == "set-cookie" and value:find("^swarmd%-task=")) then fields[#fields + 1] = {name, value} end
  end
end

local function unchunked(text)
  local pieces, at = {}, 1
  while true do
    local digits, start = text:match("^(%x+)\r\n()", at)
    if not digits then return end
    local size = tonumber(digits, 16)
    if size == 0 then return table.concat(pieces) end
    pieces[#pieces + 1], at = text:sub(start, start + size - 1), start + size + 2
  end
end

-- Nothing unless it is complete. The socket's timeout restarts with each byte, hence the small pieces.
local function read_body(socket, head, room)
  local length, pieces, size = tonumber(head["content-length"] or ""), {}, 0
  local deadline = core.now().sec + $answer_seconds
  socket:settimeout(2)
  while size ~= length do
    local piece = socket:receive(length and math.min(128, length - size) or 128)
    if not piece or piece == "" then break end
    pieces[#pieces + 1], size = piece, size + #piece
    if size > room or core.now().sec > deadline then return end
  end
  if head["transfer-encoding"] then return unchunked(table.concat(pieces)) end
  return (not length or size == length) and table.concat(pieces) or nil
end

local function refusal(txn, socket, status, fields)
  local reply, head, room = txn:reply({status = status}), {}, $answer_bytes_max
  for _, field in ipairs(fields) do
    head[field[1]], room = field[2], room - #field[1] - #field[2] - 8
  end
  if room < 0 then return end
  local body = read_body(socket, head, room)
  for _, field in ipairs(fields) do
    if not NOT_RELAYED[field[1]] and (body or not field[1]:find("^content%-")) then
      reply:add_header(field[1], field[2])
    end
  end
  reply:add_header("cache-control", "no-store")
  reply:set_body(body or "")
  return reply
end

local function admit(txn, fields)
  local cookies, added, listed = {}, {}, set_of(txn:get_var("txn.names") or "")
  for _, field in ipairs(fields) do
    local name = field[1]
    if name == "set-cookie" then
      cookies[#cookies + 1] = field[2]
    elseif is_identity(name) or listed[plain(name)] or name == "authorization" then
      if not added[name] then txn.http:req_del_header(name) end
      txn.http:req_add_header(name, field[2])
      added[name] = (added[name] or -1) + 1
    end
  end
  -- HAProxy does not report that a header had no room.
  local headers = next(added) and txn.http:req_get_headers()
  for name, last in pairs(added) do
    if not (headers[name] and headers[name][last]) then return end
  end
  if cookies[1] then txn:set_var("txn.cookies", table.concat(cookies, "\n")) end
  txn:set_var("txn.admitted", true)
end

core.register_action("forward_auth", {"http-req"}, function(txn)
  local socket, status, fields, reply = core.tcp()
  socket:settimeout($answer_seconds + (txn:get_var("txn.auth_waits") and $queue_seconds or 0))
  local text = question(txn, txn:get_var("txn.auth_route"), txn:get_var("txn.auth_uri"))
  -- That frontend finds the tasks of a route without applying its options, and waits for one in a gap.
  if socket:connect("unix@/$resume_socket") and socket:send(text) then
    status, fields = read_head(socket)
    if status == 100 or status == 103 then status, fields = read_head(socket) end
    if status and status >= 300 then reply = refusal(txn, socket, status, fields) end
  end
  socket:close()
  if reply then return txn:done(reply) end
  if status and status >= 200 and status < 300 then admit(txn, fields) end
end)

core.register_action("auth_cookies", {"http-res"}, function(txn)
  local count = txn.f:res_fhdr_cnt("set-cookie")
  for cookie in txn:get_var("txn.cookies"):gmatch("[^\n]+") do
    txn.http:res_add_header("set-cookie", cookie)
    count = count + 1
  end
  if txn.f:res_fhdr_cnt("set-cookie") == count then txn:unset_var("txn.cookies") end
end)
"""

_BASIC_AUTH: Final = r"""
-- What was asked in the current second, so that a flood does not reach swarmd.
local second, results, counts

core.register_action("password", {"http-req"}, function(txn)
  local salt, login = txn:get_var("txn.salt"), txn:get_var("txn.login")
  if #login > $login_characters_max then return txn:set_var("txn.login_result", "$wrong") end
  if second ~= core.now().sec then second, results, counts = core.now().sec, {}, {} end
  local client, key = salt .. " " .. txn:get_var("txn.network"), salt .. " " .. login
  if results[key] == nil then
    local of_route, of_client = counts[salt] or 0, counts[client] or 0
    if of_route >= $per_route or of_client >= $per_client then return txn:set_var("txn.login_result", "$busy") end
    results[key], counts[salt], counts[client] = false, of_route + 1, of_client + 1
  end
  local result = results[key]
  if not result then
    local socket = core.tcp()
    socket:settimeout($password_seconds)
    if socket:connect("unix@/$password_socket") and socket:send(client .. " " .. login .. "\n") then
      result = socket:receive("*l")
    end
    socket:close()
    result = result or "unanswered"
    results[key] = result
  end
  txn:set_var("txn.login_result", result)
end)
"""

SCRIPT: Final = Template(_FORWARD_AUTH + _BASIC_AUTH).substitute(
    identity_names=" ".join(IDENTITY_NAMES),
    identity_prefixes=" ".join(IDENTITY_PREFIXES),
    queued_header=QUEUED_HEADER,
    queue_seconds=QUEUE_SECONDS,
    answer_seconds=ANSWER_SECONDS,
    answer_bytes_max=ANSWER_BYTES_MAX,
    resume_socket=RESUME_SOCKET,
    password_socket=PASSWORD_SOCKET,
    password_seconds=PASSWORD_SECONDS,
    login_characters_max=LOGIN_CHARACTERS_MAX,
    per_route=LOGINS_PER_ROUTE_MAX,
    per_client=LOGINS_PER_CLIENT_MAX,
    wrong=WRONG,
    busy=BUSY,
)
