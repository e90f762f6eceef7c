-- What a script sees, and what bounds it. Returns the function that runs one.
--
-- 1. A script reaches only the names in `globals`, and can change none of them. So it has no files,
--    no Python and no `load`, and leaves nothing behind for the next one.
-- 2. A hook counts its instructions. One instruction can copy or compare megabytes, so the hook
--    also reads the CPU clock. It counts whole hundredths of a second, so that usual scripts take
--    the same steps on every machine. The rest is left to the next script.
-- 3. No hook runs inside C. So each function of C here takes time in proportion to the memory in
--    use at most; the others are written in Lua, have their arguments checked, or are left out.
-- 4. The allocator bounds the memory. It must not fail while Python is on the stack, since Lua's
--    error would jump over Python's frames. So Python is called only while much memory is free.
-- 5. `abort` ends a script for good: its `pcall` and `xpcall` raise that error again.

local ask_python, make_cjson, BYTES_MAX, TOO_LONG, TOO_LARGE = ...

local TICK_INSTRUCTIONS, TICK_STEPS = 75, 2 -- a third of them are those of the hook
local STEPS_PER_10_MS = 10000
local VALUES_MAX = 8000 -- on Lua's stack
local DEPTH_MAX = 64 -- of a reply

local byte, find, format, gsub, rep, sub =
  string.byte, string.find, string.format, string.gsub, string.rep, string.sub
local clock, concat, floor, sort = os.clock, table.concat, math.floor, table.sort

local steps, steps_max, began_s, aborted, seed

local function abort(why)
  aborted = aborted or why
  error(aborted, 0)
end

local function spent()
  local by_clock = floor((clock() - began_s) * 100) * STEPS_PER_10_MS
  return by_clock > steps and by_clock or steps
end

local function tick()
  steps = steps + TICK_STEPS
  if not aborted and spent() > steps_max then abort(TOO_LONG) end
end

local function python(...)
  if gcinfo() * 1024 > BYTES_MAX then
    collectgarbage()
    if gcinfo() * 1024 > BYTES_MAX then abort(TOO_LARGE) end
  end
  local value, cost, refusal = ask_python(...)
  steps = steps + cost
  if refusal then abort(refusal) end
  tick()
  return value
end

local function missing(what, remedy)
  return function() abort("UNSUPPORTED scripts have no " .. what .. (remedy or "")) end
end

-- Tables that scripts share -------------------------------------------------------------------

local is_shared = {}

local function refuse_change() error("Attempt to modify a readonly table", 2) end

local function shared(fields)
  local proxy = setmetatable({}, { __index = fields, __newindex = refuse_change, __metatable = false })
  is_shared[proxy] = true
  return proxy
end

local function own_rawset(t, key, value)
  if is_shared[t] then refuse_change() end
  return rawset(t, key, value)
end

local function with(library, names, fields)
  for name in string.gmatch(names, "%S+") do fields[name] = library[name] end
  return fields
end

-- The standard library ------------------------------------------------------------------------

local function caught(ok, ...)
  if ok then return true, ... end
  local failure = ...
  if aborted or failure == "not enough memory" then abort(TOO_LARGE) end
  local text = type(failure) == "table" and rawget(failure, "err")
  return false, type(text) == "string" and text or failure
end

local function own_pcall(...)
  tick() -- at the end of the stack the hook itself fails, and that error can be caught
  return caught(pcall(...))
end

-- Lua's own would run the handler of an error of the hook with hooks turned off.
local function own_xpcall(body, handler)
  local function handled(ok, ...)
    if ok then return true, ... end
    return false, (select(2, own_pcall(handler, ...)))
  end
  return handled(own_pcall(body))
end

local function own_unpack(t, first, last)
  first, last = tonumber(first or 1), tonumber(last or #t)
  if not (first > -2 ^ 30 and first < 2 ^ 30 and last > -2 ^ 30 and last - first < VALUES_MAX) then
    error("too many results to unpack", 2)
  end
  return unpack(t, first, last)
end

local no_patterns = missing("patterns", "; use string.find(text, part, 1, true) and string.sub")

local strings = with(string, "byte char format len lower reverse sub upper", {
  match = no_patterns, gmatch = no_patterns, gfind = no_patterns, gsub = no_patterns,
  find = function(text, part, from, is_plain)
    text, part = text .. "", part .. ""
    if #text * #part > 16 * BYTES_MAX then abort(TOO_LONG) end
    if not is_plain and find(part, "[%^%$%*%+%?%.%(%[%%%-]") then no_patterns() end
    return find(text, part, from, true)
  end,
  rep = function(text, count)
    text, count = text .. "", floor(count)
    if text == "" or not (count > 0) then return "" end
    if #text * count > BYTES_MAX then abort(TOO_LARGE) end
    return rep(text, count)
  end,
})
getmetatable("").__index, getmetatable("").__metatable = strings, false

local function is_less(one, other) return one < other end

local tables = with(table, "concat getn maxn", {
  sort = function(t, before) sort(t, function(...) return (before or is_less)(...) end) end,
  insert = function(t, ...)
    local count, at, value = select("#", ...), ...
    if count == 1 then
      at, value = #t + 1, at
    elseif count ~= 2 then
      error("wrong number of arguments to 'insert'", 2)
    end
    at = floor(at)
    for to = #t + 1, at + 1, -1 do own_rawset(t, to, rawget(t, to - 1)) end
    own_rawset(t, at, value)
  end,
  remove = function(t, at)
    local last = #t
    at = floor(at or last)
    if not (at >= 1 and at <= last) then return end
    local value = rawget(t, at)
    for to = at, last do rawset(t, to, rawget(t, to + 1)) end
    return value
  end,
})

local maths = with(math, [[abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp
  log log10 max min mod modf pi pow rad sin sinh sqrt tan tanh]], {
  randomseed = function(number) seed = floor(number) % 2147483646 + 1 end,
  random = function(low, high) -- Park and Miller's generator; that of C is one for all scripts
    seed = seed * 48271 % 2147483647
    local share = seed / 2147483647
    if not low then return share end
    if not high then low, high = 1, low end
    if floor(low) > floor(high) then error("bad argument to 'random' (interval is empty)", 2) end
    return floor(low) + floor(share * (floor(high) - floor(low) + 1))
  end,
})

-- The library `redis` -------------------------------------------------------------------------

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
  if size > BYTES_MAX then abort(TOO_LARGE) end
  return python("call", unpack(words))
end

local function tagged(tag, text)
  if type(text) ~= "string" then return { err = "ERR wrong number or type of arguments" } end
  return { [tag] = text }
end

local redis = {
  pcall = command,
  call = function(...)
    local reply = command(...)
    if type(reply) == "table" and reply.err then error(reply) end
    return reply
  end,
  status_reply = function(text) return tagged("ok", text) end,
  error_reply = function(text)
    if type(text) ~= "string" then return tagged("err") end
    if byte(text) == byte("-") then text = sub(text, 2) end
    return tagged("err", find(text, " ", 1, true) and text or "ERR " .. text)
  end,
  sha1hex = function(text) return python("sha1", type(text) == "string" and text or tostring(text) .. "") end,
  setresp = function(version) if version ~= 2 then missing("RESP3 for redis.call")() end end,
  replicate_commands = function() return true end,
  log = function() end,
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
}

local globals = with(_G, [[_VERSION assert error getmetatable ipairs next pairs rawequal rawget select
  setmetatable tonumber tostring type]], {
  pcall = own_pcall, xpcall = own_xpcall, rawset = own_rawset, unpack = own_unpack,
  string = shared(strings), table = shared(tables), math = shared(maths), redis = shared(redis),
})
globals.cjson = shared(make_cjson(shared({}), function(size)
  if size > BYTES_MAX / 4 then abort(TOO_LARGE) end
end))
local environment = shared(globals)
globals._G = environment

local ONLY_IN_REDIS = { bit = true, cmsgpack = true, struct = true, coroutine = true, loadstring = true }
setmetatable(globals, {
  __index = function(_, name)
    if ONLY_IN_REDIS[name] then missing(name)() end
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})

-- Replies -------------------------------------------------------------------------------------

local function one_line(text) return (gsub(sub(text, 1, 4096), "[\r\n]", " ")) end

-- The bytes of what a script returns, in version 2 or 3 of the protocol.
local function encoded(returned, protocol)
  local pieces, count, size = {}, 0, 0

  local function put(piece)
    count, size = count + 1, size + #piece
    pieces[count] = piece
    if size > BYTES_MAX then abort(TOO_LARGE) end
  end

  local function add(value, depth)
    local kind = type(value)
    if kind == "string" then return put("$" .. #value .. "\r\n" .. value .. "\r\n") end
    if kind == "number" then return put(format(":%d\r\n", value)) end
    if value == true then return put(":1\r\n") end
    if kind ~= "table" or is_shared[value] then return put(protocol == 3 and "_\r\n" or "$-1\r\n") end
    if depth > DEPTH_MAX then abort("UNSUPPORTED a script's reply has at most 64 levels") end
    local err, ok = rawget(value, "err"), rawget(value, "ok")
    if type(err) == "string" then return put("-" .. one_line(err) .. "\r\n") end
    if type(ok) == "string" then return put("+" .. one_line(ok) .. "\r\n") end
    if rawget(value, "map") or rawget(value, "set") or rawget(value, "double") then
      missing("replies of RESP3", "; return an array or a string")()
    end
    put("")
    local head, length = count, 0
    for _, element in ipairs(value) do
      length = length + 1
      add(element, depth + 1)
    end
    pieces[head] = "*" .. length .. "\r\n"
  end

  add(returned, 1)
  return concat(pieces)
end

-- An error as Redis words it, and the line of the script at which it was raised.
local function described(failure)
  local text = type(failure) == "table" and rawget(failure, "err")
  if type(text) ~= "string" then
    text = "ERR " .. (type(failure) == "table" and "unknown error" or sub(tostring(failure), 1, 4096))
  end
  for level = 2, 12 do
    local frame = debug.getinfo(level, "Sl")
    if frame and frame.source == "@user_script" then return { one_line(text), frame.currentline } end
  end
  return { one_line(text), 0 }
end

-- Running -------------------------------------------------------------------------------------

local compiled = {} -- by source; sandbox.py discards a runtime that has grown large

-- Both return the steps that they took, and an error or nil.
local function compile(source)
  steps, began_s = floor(#source / 16), clock()
  local body, failure = loadstring(source, "@user_script")
  compiled[source] = body and setfenv(body, environment)
  return spent(), failure
end

-- Also returns the line of the error or the reply, and the time that its steps do not cover.
local function run(source, keys, arguments, protocol, first_seed, steps_left, uncounted_s)
  steps, steps_max, began_s, aborted = 0, steps_left, clock() - uncounted_s, nil
  globals.KEYS, globals.ARGV = keys, arguments
  maths.randomseed(first_seed)
  local ok, reply = xpcall(function()
    debug.sethook(tick, "", TICK_INSTRUCTIONS)
    local reply = encoded((compiled[source]()), protocol)
    debug.sethook()
    return reply
  end, function(failure)
    debug.sethook()
    return described(failure)
  end)
  debug.sethook()
  globals.KEYS, globals.ARGV = nil, nil
  steps = spent()
  uncounted_s = math.max(clock() - began_s - steps / STEPS_PER_10_MS / 100, 0)
  if ok then return steps, nil, reply, uncounted_s end
  if aborted or type(reply) ~= "table" then return steps, aborted or TOO_LARGE, nil, uncounted_s end
  return steps, reply[1], reply[2], uncounted_s
end

return compile, run
