-- Lua's standard library, as far as Redis has it. Returns the globals.
--
-- Lua has no read-only tables. So scripts get an empty proxy for each table that they share, and
-- the functions that ignore metatables are replaced by ones that read the real table.

local box = ...

local bad_argument, fail, require_value, tick = box.bad_argument, box.fail, box.require_value, box.tick
local function_at, int_at, string_at, table_at = box.function_at, box.int_at, box.string_at, box.table_at
local floor, match, rep, sort = math.floor, string.match, string.rep, table.sort

local VALUES_MAX = 8000 -- on Lua's stack

local function with(library, names, fields)
  for name in string.gmatch(names, "%S+") do fields[name] = library[name] end
  return fields
end

-- Read-only tables ----------------------------------------------------------------------------

local behind, shown_metatables = {}, {}

local READONLY = "Attempt to modify a readonly table"

local function refuse_assignment() fail(READONLY) end
local function refuse_change() error(READONLY, 0) end

-- `metatable` is what `getmetatable` shows.
function box.readonly(fields, metatable)
  local proxy = setmetatable({}, { __index = fields, __newindex = refuse_assignment, __metatable = false })
  behind[proxy], shown_metatables[proxy] = fields, metatable
  return proxy
end

box.null = newproxy(true)
getmetatable(box.null).__tostring = function() return "userdata: (nil)" end
getmetatable(box.null).__metatable = false

-- For the other libraries: the real table behind a read-only proxy, or else `t` itself.
function box.fields(t) return behind[t] or t end

local globals = with(_G, "_VERSION assert error gcinfo ipairs rawequal select tonumber tostring type", {})

function globals.next(...)
  local t, key = ...
  if type(t) ~= "table" then table_at("next", 1, ...) end
  return next(behind[t] or t, key)
end

function globals.pairs(...)
  local t = ...
  if type(t) ~= "table" then table_at("pairs", 1, ...) end
  return behind[t] and globals.next or next, t, nil
end

function globals.rawget(...)
  local t, key = table_at("rawget", 1, ...), select(2, ...)
  require_value("rawget", 2, ...)
  return rawget(behind[t] or t, key)
end

function globals.rawset(...)
  local t, key, value = table_at("rawset", 1, ...), select(2, ...)
  require_value("rawset", 2, ...)
  require_value("rawset", 3, ...)
  if behind[t] then refuse_change() end
  return rawset(t, key, value)
end

function globals.getmetatable(...)
  local value = ...
  require_value("getmetatable", 1, ...)
  if type(value) == "string" then return shown_metatables.string end
  if behind[value] or rawequal(value, box.null) then return shown_metatables[value] end
  return getmetatable(value)
end

function globals.setmetatable(...)
  local t, metatable = table_at("setmetatable", 1, ...), select(2, ...)
  if select("#", ...) < 2 or metatable ~= nil and type(metatable) ~= "table" then
    bad_argument("setmetatable", 2, "nil or table expected")
  end
  if behind[t] then refuse_change() end
  if behind[metatable] then box.refuse("a script cannot use a read-only table as a metatable") end
  local ok, failure = pcall(setmetatable, t, metatable)
  if not ok then fail(failure) end
  return t
end

-- Errors --------------------------------------------------------------------------------------

local function caught(ok, ...)
  if not ok then box.require_catchable((...)) end
  return ok, ...
end

local function protected(...)
  tick() -- check the CPU limit here: near a stack overflow the hook fails, with a catchable error
  return caught(pcall(...))
end

local function with_error_as_text(ok, ...)
  local failure = ...
  local text = not ok and type(failure) == "table" and rawget(failure, "err")
  if type(text) == "string" then return false, text end
  return ok, ...
end

function globals.pcall(...)
  require_value("pcall", 1, ...)
  return with_error_as_text(protected(...))
end

-- Replaces the built-in xpcall, whose handler would run without the CPU limit after a hook's error.
function globals.xpcall(...)
  local body, handler = ...
  require_value("xpcall", 2, ...)
  local function handled(ok, ...)
    if ok then return true, ... end
    local is_handled, result = protected(handler, (...))
    if is_handled then return false, result end
    return false, "error in error handling"
  end
  return handled(protected(body))
end

-- Memory --------------------------------------------------------------------------------------

local OF_COLLECTOR = { collect = 0, step = true, stop = 0, restart = 0, setpause = 200, setstepmul = 200 }

-- A script cannot stop or tune the collector, which all scripts share.
function globals.collectgarbage(...)
  local option = ... == nil and "collect" or string_at("collectgarbage", 1, ...)
  if option == "count" then return collectgarbage(option) end
  if not OF_COLLECTOR[option] then
    bad_argument("collectgarbage", 1, "invalid option '" .. option .. "'")
  end
  if option == "collect" or option == "step" then collectgarbage() end
  return OF_COLLECTOR[option]
end

-- Tables --------------------------------------------------------------------------------------

function globals.unpack(...)
  local t, first, last = table_at("unpack", 1, ...), select(2, ...)
  first = first == nil and 1 or int_at("unpack", 2, ...)
  last = last == nil and #t or int_at("unpack", 3, ...)
  if first > last then return end
  local given = select("#", ...) -- the arguments share the stack with the results, so add none
  if last - first >= VALUES_MAX - given then fail("too many results to unpack") end
  return unpack(unpack({ t, first, last }, 1, given))
end

local tables = with(table, "concat getn maxn setn", {})

local function is_less(one, other) return one < other end

-- The comparison is always wrapped in a Lua function, so that the CPU limit's hook runs.
function tables.sort(...)
  local t, before = table_at("sort", 1, ...), select(2, ...)
  before = before == nil and is_less or function_at("sort", 2, ...)
  local ok, failure = protected(sort, t, function(one, other) return before(one, other) end)
  if ok then return end
  if failure == "invalid order function for sorting" then fail(failure) end
  error(type(failure) == "string" and match(failure, "^library:%d+: (.*)") or failure, 0)
end

function tables.insert(...)
  local t, at, value = ...
  if type(t) ~= "table" then table_at("insert", 1, ...) end
  if behind[t] then refuse_change() end
  local count = select("#", ...)
  if count == 2 then
    at, value = #t + 1, at
  elseif count == 3 then
    at = int_at("insert", 2, ...)
    for to = #t + 1, at + 1, -1 do rawset(t, to, rawget(t, to - 1)) end
  else
    fail("wrong number of arguments to 'insert'")
  end
  rawset(t, at, value)
end

function tables.remove(...)
  local t, at = table_at("remove", 1, ...), select(2, ...)
  local last = #t
  at = at == nil and last or int_at("remove", 2, ...)
  if at < 1 or at > last then return end
  local value = rawget(t, at)
  for to = at, last do rawset(t, to, rawget(t, to + 1)) end
  return value
end

function tables.foreach(...)
  local t, visit = table_at("foreach", 1, ...), function_at("foreach", 2, ...)
  for key, value in next, behind[t] or t do
    local result = visit(key, value)
    if result ~= nil then return result end
  end
end

function tables.foreachi(...)
  local t, visit = table_at("foreachi", 1, ...), function_at("foreachi", 2, ...)
  for at = 1, #t do
    local result = visit(at, rawget(t, at))
    if result ~= nil then return result end
  end
end

-- Strings -------------------------------------------------------------------------------------

local strings = with(string, "byte char format len lower reverse sub upper", box.patterns)
strings.dump = box.missing("string.dump")

function strings.rep(...)
  local text, count = string_at("rep", 1, ...), int_at("rep", 2, ...)
  if text == "" then return "" end
  box.require_size(#text * count)
  return rep(text, count)
end

getmetatable("").__index = strings

-- Numbers -------------------------------------------------------------------------------------

local maths = with(math, [[abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp
  log log10 max min mod modf pi pow rad sin sinh sqrt tan tanh]], {})

-- The state of POSIX's lrand48, which Redis uses. It has two halves, so that products are exact.
local HALF, DRAWN_MAX = 2 ^ 24, 2 ^ 31 - 1
local high, low

function maths.randomseed(...)
  local seed = int_at("randomseed", 1, ...) % 2 ^ 32
  high, low = floor(seed / 2 ^ 8), seed % 2 ^ 8 * 2 ^ 16 + 0x330e
end

function maths.random(...)
  local product = low * 0xece66d + 11
  high, low = (floor(product / HALF) + low * 0x5de + high * 0xece66d) % HALF, product % HALF
  local fraction, count = (high * 2 ^ 7 + floor(low / 2 ^ 17)) % DRAWN_MAX / DRAWN_MAX, select("#", ...)
  if count == 0 then return fraction end
  if count > 2 then fail("wrong number of arguments") end
  local least, most = count == 2 and int_at("random", 1, ...) or 1, int_at("random", count, ...)
  if least > most then bad_argument("random", count, "interval is empty") end
  return least + floor(fraction * (most - least + 1))
end

globals.string, globals.table, globals.math = box.readonly(strings), box.readonly(tables), box.readonly(maths)
shown_metatables.string = box.readonly({ __index = globals.string })

return globals
