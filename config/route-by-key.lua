-- Finds the responsive primaries of a request's key for haproxy-by-key.cfg. Any node can serve any
-- key, so a missing or outdated placement only costs a forwarded request.
--
-- Each HAProxy thread runs its own copy of this script, so requests never wait for a lock.

local BACKEND = "http"
local PLACEMENT_SOCKET = os.getenv("DYNAMO_PLACEMENT_SOCKET")
local LOGIN_FILE = os.getenv("DYNAMO_PLACEMENT_LOGIN_FILE")
local REFRESH_S = 2
local TIMEOUT_S = 5
local FAILURES_MAX = 3 -- consecutive failed refreshes before the placement is discarded

local find, gsub, match = string.find, string.gsub, string.match
local pack, unpack = string.pack, string.unpack

-- For each partition, the comma-separated names of its servers. Empty while they are unknown.
local primaries = {}
local separators = {} -- of the grouped bucket types, by name

-- Hashing

local C1 = 0x87c37b91114253d5
local C2 = 0x4cf5ad432745937f
local PADDING = string.rep("\0", 15)

local function rotate(word, bits)
  return (word << bits) | (word >> (64 - bits))
end

local function finalize(word)
  word = (word ~ (word >> 33)) * 0xff51afd7ed558ccd
  word = (word ~ (word >> 33)) * 0xc4ceb9fe1a85ec53
  return word ~ (word >> 33)
end

-- The first half of MurmurHash3_x64_128, with seed 0.
local function murmur3(bytes)
  local length = #bytes
  local padded = bytes .. PADDING
  local h1 = 0
  local h2 = 0
  for offset = 1, length, 16 do
    local k1, k2 = unpack("<i8i8", padded, offset)
    local is_full_block = offset + 15 <= length
    h1 = h1 ~ (rotate(k1 * C1, 31) * C2)
    if is_full_block then
      h1 = (rotate(h1, 27) + h2) * 5 + 0x52dce729
    end
    h2 = h2 ~ (rotate(k2 * C2, 33) * C1)
    if is_full_block then
      h2 = (rotate(h2, 31) + h1) * 5 + 0x38495ab5
    end
  end
  h2 = h2 ~ length
  h1 = (h1 ~ length) + h2
  return finalize(h1) + finalize(h1 + h2)
end

-- Paths

local KEY_RESOURCES = { keys = true, datatypes = true, counters = true, redis = true }
local PATH_BYTES_MAX = 32768 -- enough for the longest names, fully escaped

local BYTE_OF_ESCAPE = {}
for high in string.gmatch("0123456789abcdefABCDEF", ".") do
  for low in string.gmatch("0123456789abcdefABCDEF", ".") do
    BYTE_OF_ESCAPE[high .. low] = string.char(tonumber(high .. low, 16))
  end
end

local function decode(segment)
  local spaced = gsub(segment, "%+", " ")
  return (gsub(spaced, "%%(%x%x)", BYTE_OF_ESCAPE))
end

-- The bucket type, bucket and key in a path, still escaped. The key is nil if there is none.
local function split_path(path)
  local bucket_type = "default"
  local bucket, resource, key = match(path, "^/+buckets/+([^/]+)/+(%l+)/+([^/]+)")
  if not key then
    bucket_type, bucket, resource, key =
      match(path, "^/+types/+([^/]+)/+buckets/+([^/]+)/+(%l+)/+([^/]+)")
  end
  if KEY_RESOURCES[resource] then
    return bucket_type, bucket, key
  end
  return "default", match(path, "^/+riak/+([^/]+)/+([^/]+)")
end

local QUERY_RESOURCES = { keys = true, count = true, bulk = true, index = true, watch = true }

-- The text before the first separator, or nil if there is none.
local function group_in(name, separator)
  local at = name and find(name, separator, 1, true)
  return at and string.sub(name, 1, at - 1)
end

-- The group within which a range, listing, count, index query or watch lies, or nil.
local function find_group(path, query)
  local bucket_type, resource = match(path, "^/+types/+([^/]+)/+buckets/+[^/]+/+(%l+)")
  local separator = QUERY_RESOURCES[resource] and separators[decode(bucket_type)]
  if not separator then
    return nil
  end
  local given = {}
  for parameter in string.gmatch(query, "[^&]+") do
    local name, value = match(parameter, "^([^=]*)=?(.*)")
    given[name] = decode(value)
  end
  if given.group or given.index then -- the bounds of an index are terms, and not keys
    return given.group
  end
  if given.key then
    return group_in(given.key, separator) or given.key
  end
  local first = group_in(given.start, separator)
  return group_in(given.prefix, separator) or (first == group_in(given["end"], separator) and first)
end

local function primaries_of(hashed_bytes)
  local partition = ((murmur3(hashed_bytes) >> 32) * #primaries) >> 32
  return primaries[partition + 1]
end

-- The servers for a path and its query, best first, or "" for round robin.
local function find_primaries(target)
  local query_at = find(target, "?", 1, true)
  local path = query_at and string.sub(target, 1, query_at - 1) or target
  if #primaries == 0 or #path > PATH_BYTES_MAX then
    return ""
  end
  local bucket_type, bucket, key = split_path(path)
  if not key then
    local has_query = query_at and #target <= PATH_BYTES_MAX
    local group = has_query and find_group(path, string.sub(target, query_at + 1))
    return group and primaries_of(group) or ""
  end
  if find(path, "%", 1, true) or find(path, "+", 1, true) then
    bucket_type = decode(bucket_type)
    bucket = decode(bucket)
    key = decode(key)
  end
  if #bucket_type > 255 then -- its length must fit in one byte
    return ""
  end
  if separators[bucket_type] then
    return primaries_of(group_in(key, separators[bucket_type]) or key)
  end
  return primaries_of(pack(">s1s2", bucket_type, bucket) .. key)
end

-- The placement

-- HAProxy allows file access only at startup.
local function read_login()
  if not LOGIN_FILE then
    return ""
  end
  local file, problem = io.open(LOGIN_FILE)
  if not file then
    core.Warning("route-by-key: cannot read the login file " .. problem)
    return ""
  end
  local line = file:read("l") or ""
  file:close()
  return match(gsub(line, "^\u{FEFF}", ""), "^[^\r]*", 1)
end

local LOGIN = read_login()

local function fetch_placement(socket)
  socket:settimeout(TIMEOUT_S)
  if not socket:connect(PLACEMENT_SOCKET) then
    error("cannot connect to " .. PLACEMENT_SOCKET, 0)
  end
  socket:send("GET /admin/placement HTTP/1.0\r\nHost: localhost\r\n\r\n")
  local response = socket:receive("*a") or ""
  local status = match(response, "^HTTP/%S+ (%d+)")
  if status ~= "200" then
    error(status and "status " .. status or "no response", 0)
  end
  local replicas = match(response, '"replicas"%s*:%s*(%b[])') or error("malformed response", 0)
  return replicas, match(response, '"group_separators"%s*:%s*(%b{})') or ""
end

local function parse_separators(json)
  local by_type = {}
  for name, separator in string.gmatch(json, '"([^"]+)"%s*:%s*"([^"]+)"') do
    by_type[decode(name)] = decode(separator)
  end
  return by_type
end

-- Nodes without a server line are omitted, so that the next primary is used instead.
local function parse_replicas(json)
  local servers = core.backends[BACKEND].servers
  local partitions = {}
  for row in string.gmatch(string.sub(json, 2), "%b[]") do
    local names = {}
    for node in string.gmatch(row, '"([^"]*)"') do
      if servers[node] then
        names[#names + 1] = node
      end
    end
    partitions[#partitions + 1] = table.concat(names, ",")
  end
  return partitions
end

local function follow_placement()
  local current_json = nil
  local failures = 0
  while true do
    local socket = core.tcp()
    local is_fetched, result, separators_json = pcall(fetch_placement, socket)
    socket:close()
    if is_fetched then
      if failures >= FAILURES_MAX then
        core.Warning("route-by-key: the placement is available again")
      end
      failures = 0
      separators = parse_separators(separators_json)
      if result ~= current_json then
        primaries = parse_replicas(result)
        current_json = result
      end
    else
      failures = failures + 1
      if failures == FAILURES_MAX then
        primaries = {}
        current_json = nil
        core.Warning(
          "route-by-key: using round robin, because GET /admin/placement failed ("
            .. tostring(result)
            .. "); check the nodes and HAProxy's login"
        )
      end
    end
    core.sleep(REFRESH_S)
  end
end

-- Unresponsive nodes
--
-- Marking a server as down aborts its requests, so it must not happen during a brief stall. Until
-- then, the server is only a suspect: it keeps its requests, but gets no new ones.

local PROBE_BACKEND = "responsive"
local SLOW_PROBE_BACKEND = "running"
-- Every thread polls every node at this interval, even when the proxy is idle. HAProxy starts one
-- thread per core, so on a large machine set `nbthread` (for example, to 4) in its global section.
local POLL_MS = 100
-- After a reload, HAProxy reports a probe as down on its first failure, so count the time too.
local SILENT_POLLS_MAX = 15

local suspects = nil -- a set of server names, or nil if there are none
local substitutes = {} -- the names of the healthy servers, while there are suspects
local substitute_index = 0

local function choose_servers(target)
  local names = find_primaries(target)
  if not suspects then
    return names
  end
  local chosen = {}
  for name in string.gmatch(names, "[^,]+") do
    if not suspects[name] then
      chosen[#chosen + 1] = name
    end
  end
  -- HAProxy's own round robin would include the suspects.
  substitute_index = substitute_index % #substitutes + 1
  chosen[#chosen + 1] = substitutes[substitute_index]
  return table.concat(chosen, ",")
end

local function is_up(server)
  return find(server:get_stats().status, "^UP") ~= nil
end

local function has_timed_out(probe)
  return find(probe:get_stats().check_status or "", "TOUT", 1, true) ~= nil
end

-- A node that is busy with large values can miss every fast probe, but still answers a slower one.
local function is_frozen(node)
  if node.silent_polls <= SILENT_POLLS_MAX or is_up(node.probe) then
    return false
  end
  local backend = core.backends[SLOW_PROBE_BACKEND]
  return has_timed_out(backend and backend.servers[node.name] or node.server)
end

-- The nodes that have both a server and a probe. A configuration does not need any probes.
local function list_probed_nodes()
  local nodes = {}
  local backend = core.backends[PROBE_BACKEND]
  for name, probe in pairs(backend and backend.servers or {}) do
    local server = core.backends[BACKEND].servers[name]
    if server then
      nodes[#nodes + 1] = { name = name, server = server, probe = probe, silent_polls = 0 }
    end
  end
  return nodes
end

-- The nodes that are in service although their last probe timed out. A refused connection does not
-- count, because a node that is shutting down still completes its requests.
local function poll_silent_nodes(nodes)
  local silent = {}
  for _, node in ipairs(nodes) do
    if has_timed_out(node.probe) and is_up(node.server) then
      node.silent_polls = node.silent_polls + 1
      silent[#silent + 1] = node
    else
      node.silent_polls = 0
    end
  end
  return silent
end

local function list_healthy_names(nodes)
  local names = {}
  for _, node in ipairs(nodes) do
    if node.silent_polls == 0 and is_up(node.server) then
      names[#names + 1] = node.name
    end
  end
  return names
end

local function update_suspects(nodes)
  local silent = poll_silent_nodes(nodes)
  if #silent == 0 then
    suspects = nil
    return
  end
  local healthy = list_healthy_names(nodes)
  if #healthy < #silent then -- the cluster is overloaded, and the rest could not take over
    suspects = nil
    return
  end
  local names = {}
  for _, node in ipairs(silent) do
    names[node.name] = true
    if is_frozen(node) then
      node.server:check_force_down()
    end
  end
  substitutes = healthy
  suspects = names
end

local function follow_probes()
  local nodes = list_probed_nodes()
  while #nodes > 0 do
    update_suspects(nodes)
    core.msleep(POLL_MS)
  end
end

core.register_converters("primaries", choose_servers)
core.register_fetches("placement_login", function()
  return LOGIN
end)
core.register_task(follow_placement)
core.register_task(follow_probes)
