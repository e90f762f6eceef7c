-- The globals that a script sees, and its limits. Returns the functions that compile and run one.
--
-- 1. A script reaches only the names in `globals`, and can change none of them (`standard.lua`). So
--    it has no files, no Python and no `load`, and leaves nothing behind for the next one.
-- 2. A hook reads the CPU clock every few instructions, as one of them can copy megabytes.
-- 3. No hook runs inside C. So each C function offered here takes at most time linear in the memory
--    in use; the others are rewritten in Lua, have their arguments checked, or are left out.
-- 4. The allocator bounds the memory. It must not fail while Python is on the stack, since Lua's
--    error would jump over Python's frames. So Python is called only while much memory is free.
-- 5. `abort` ends a script for good: its `pcall` and `xpcall` raise that error again.

local ask_python, chunks, BYTES_MAX, HEAP_BYTES_MAX, TOO_LARGE = ...

local TICK_INSTRUCTIONS = 60

local clock, find, getinfo, sethook = os.clock, string.find, debug.getinfo, debug.sethook

-- Lua 5.1 does not collect when an allocation fails, and its incremental collector falls behind
-- large strings. With this setting it collects all garbage whenever the heap has doubled.
collectgarbage("setstepmul", 0)

local running, due_s, aborted

-- The helper functions passed to each library. `checks.lua` and `standard.lua` add more.
local box = {}

local function abort(why)
  aborted = aborted or why
  error(aborted, 0)
end

function box.python(...)
  if gcinfo() * 1024 > HEAP_BYTES_MAX then
    collectgarbage()
    if gcinfo() * 1024 > HEAP_BYTES_MAX then abort(TOO_LARGE) end
  end
  local value, refusal = ask_python(...)
  if refusal then abort(refusal) end
  return value
end

-- Enforces the CPU limit. `os.clock` counts all threads, so Python's thread clock decides.
function box.tick()
  if clock() > due_s and not aborted then due_s = clock() + box.python("left_s") end
end

function box.require_size(size_bytes)
  if size_bytes > BYTES_MAX then abort(TOO_LARGE) end
end

-- Re-raises an error that a script must not catch: an abort, or lack of memory.
function box.require_catchable(failure)
  if aborted or failure == "not enough memory" then abort(TOO_LARGE) end
end

function box.refuse(why) abort("UNSUPPORTED " .. why) end

-- A stub for a function that Redis has and this store lacks. Calling it aborts the script.
function box.missing(name)
  return function() box.refuse("scripts have no " .. name) end
end

-- The line of the script that is running; nil if a function of C such as `pcall` is in between.
-- A tail call leaves no line.
local function line_of_script(skips_c)
  local is_after_tail_call = false
  for level = 3, 3000 do
    local frame = getinfo(level, "Slf")
    if not frame or frame.func == xpcall then break end
    if frame.source == "@user_script" then return frame.currentline end
    if frame.what == "C" and not skips_c then
      if is_after_tail_call then break end
      return nil
    end
    is_after_tail_call = frame.what == "tail"
  end
  return find(running, "\n", 1, true) and "?" or 1
end

-- Raises a library's error with the script's line number, as a C function would.
function box.fail(text)
  local line = line_of_script(false)
  error(line and "user_script:" .. line .. ": " .. text or text, 0)
end

-- The globals ---------------------------------------------------------------------------------

chunks.checks(box)
box.patterns = chunks.patterns(box)
local globals = chunks.standard(box)
for name in string.gmatch("bit cjson cmsgpack redis", "%S+") do
  globals[name] = box.readonly(chunks[name](box))
end

local ONLY_IN_REDIS = {
  coroutine = "create resume running status wrap yield",
  struct = "pack size unpack",
}
for library, names in pairs(ONLY_IN_REDIS) do
  local functions = {}
  for name in string.gmatch(names, "%S+") do functions[name] = box.missing(library) end
  globals[library] = box.readonly(functions)
end
for name in string.gmatch("load loadstring __redis__err__handler", "%S+") do
  globals[name] = box.missing(name)
end

local of_globals = {
  __index = function(_, name)
    box.fail("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'")
  end,
}
local environment = box.readonly(setmetatable(globals, of_globals), box.readonly(of_globals))
globals._G = environment

-- Running -------------------------------------------------------------------------------------

local encoded, described = chunks.replies(box)

local compiled = {} -- by source; sandbox.py discards a runtime that has grown large

-- Compiles a script and caches it. Returns an error or nil.
local function compile(source)
  local body, failure = loadstring(source, "@user_script")
  compiled[source] = body and setfenv(body, environment)
  return failure
end

local function stopped(failure)
  sethook()
  return aborted or { described(failure), (line_of_script(true)) }
end

-- Returns nil and the reply, or an error and the line at which the script has raised it.
local function run(source, keys, arguments, protocol, seed, left_s)
  running, due_s, aborted = source, clock() + left_s, nil
  globals.KEYS, globals.ARGV = keys, arguments
  globals.math.randomseed(seed)
  local ok, reply = xpcall(function()
    sethook(box.tick, "", TICK_INSTRUCTIONS)
    local reply = encoded((compiled[source]()), protocol)
    sethook()
    return reply
  end, stopped)
  sethook()
  globals.KEYS, globals.ARGV = nil, nil
  if ok then return nil, reply end
  if aborted or type(reply) ~= "table" then return aborted or TOO_LARGE, nil end
  return reply[1], reply[2]
end

return compile, run
