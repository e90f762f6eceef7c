-- The library `redis`.

local box = ...

local byte, find, format, sub = string.byte, string.find, string.format, string.sub

local function raise(text) error({ err = "ERR " .. text }) end

local function command(...)
  local words, count, size = { ... }, select("#", ...), 0
  if count == 0 then
    return { err = "ERR Please specify at least one argument for this redis lib call" }
  end
  for at = 1, count do
    local word = words[at]
    if type(word) == "number" then
      word = format("%.17g", word)
      words[at] = word
    elseif type(word) ~= "string" then
      return { err = "ERR Lua redis lib command arguments must be strings or integers" }
    end
    size = size + #word
  end
  box.require_size(size)
  return box.python("call", words) -- one table, since 8,000 arguments would overflow lupa's stack
end

local function tagged(tag, ...)
  if select("#", ...) ~= 1 or type((...)) ~= "string" then
    return { err = "ERR wrong number or type of arguments" }
  end
  return { [tag] = ... }
end

local redis = {
  REDIS_VERSION = "7.0.15", REDIS_VERSION_NUM = 0x07000f,
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_REPLICA = 2, REPL_SLAVE = 2, REPL_ALL = 3,
  pcall = command,
  acl_check_cmd = box.missing("redis.acl_check_cmd"),
}

function redis.call(...)
  local reply = command(...)
  if type(reply) == "table" and reply.err then error(reply) end
  return reply
end

function redis.status_reply(...) return tagged("ok", ...) end

function redis.error_reply(...)
  local text = tagged("ok", ...).ok
  if not text then return tagged("err") end
  if byte(text) == byte("-") then text = sub(text, 2) end
  return { err = find(text, " ", 1, true) and text or "ERR " .. text }
end

function redis.sha1hex(...)
  local text = ...
  if select("#", ...) ~= 1 then raise("wrong number of arguments") end
  return box.python("sha1", (type(text) == "string" or type(text) == "number") and text .. "" or "")
end

function redis.setresp(...)
  if select("#", ...) ~= 1 then raise("redis.setresp() requires one argument.") end
  local version = tonumber((...))
  if version == 3 then box.refuse("scripts have no RESP3 for redis.call") end
  if version ~= 2 then raise("RESP version must be 2 or 3.") end
end

-- These change nothing: every write is replicated, and scripts have no log and no debugger.

function redis.set_repl(...)
  if select("#", ...) ~= 1 then raise("redis.set_repl() requires two arguments.") end
  local flags = tonumber((...)) or 0
  if not (flags > -1 and flags < 4) then
    raise("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
  end
end

function redis.log(...)
  if select("#", ...) < 2 then raise("redis.log() requires two arguments or more.") end
  local level = tonumber((...))
  if not level then raise("First argument must be a number (log level).") end
  if not (level > -1 and level < 4) then raise("Invalid debug level.") end
end

function redis.replicate_commands() return true end
function redis.breakpoint() return false end
function redis.debug() end

return redis
