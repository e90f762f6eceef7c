-- The library `cjson` with its default settings. It is in Lua, so that the CPU limit's hook runs.
-- No pattern here backtracks.

local box = ...

local fail, null = box.fail, box.null
local byte, char, find, format, gsub, lower, match, sub =
  string.byte, string.char, string.find, string.format, string.gsub, string.lower, string.match, string.sub
local concat, floor = table.concat, math.floor

local DEPTH_MAX = 1000

local UNESCAPED = { b = "\b", f = "\f", n = "\n", r = "\r", t = "\t", ['"'] = '"', ["\\"] = "\\", ["/"] = "/" }
local ESCAPED = { ["\127"] = "\\u007f" }
for code = 0, 31 do ESCAPED[char(code)] = format("\\u%04x", code) end
for letter, character in pairs(UNESCAPED) do ESCAPED[character] = "\\" .. letter end

local function require_one_argument(name, ...)
  if select("#", ...) ~= 1 then box.bad_argument(name, 1, "expected 1 argument") end
end

-- Encoding ------------------------------------------------------------------------------------

local function refuse(value, why) fail("Cannot serialise " .. type(value) .. ": " .. why) end

-- The length of a table whose keys are all positive whole numbers; otherwise 0.
local function array_length(t)
  local length, count = 0, 0
  for key in next, t do
    if type(key) ~= "number" or key < 1 or key ~= floor(key) then return 0 end
    length, count = key > length and key or length, count + 1
  end
  if length > 10 and length > 2 * count then refuse(t, "excessively sparse array") end
  return length
end

local function encoded(value, depth)
  local kind = type(value)
  if kind == "string" then
    box.require_size(#value)
    if #value > 1000 then box.tick() end
    return '"' .. gsub(value, '[%c"\\/]', ESCAPED) .. '"'
  end
  if kind == "number" and value - value ~= 0 then refuse(value, "must not be NaN or Inf") end
  if kind == "number" or kind == "boolean" then return tostring(value) end
  if value == nil or rawequal(value, null) then return "null" end
  if kind ~= "table" then refuse(value, "type not supported") end
  if depth > DEPTH_MAX then fail("Cannot serialise, excessive nesting (" .. depth .. ")") end
  local fields = box.fields(value)
  local parts, length = {}, array_length(fields)
  for at = 1, length do parts[at] = encoded(rawget(fields, at), depth + 1) end
  if length > 0 then return "[" .. concat(parts, ",") .. "]" end
  for key, field in next, fields do
    if type(key) ~= "string" and type(key) ~= "number" then
      refuse(key, "table key must be a number or string")
    end
    local name = type(key) == "number" and '"' .. encoded(key) .. '"' or encoded(key)
    parts[#parts + 1] = name .. ":" .. encoded(field, depth + 1)
  end
  return "{" .. concat(parts, ",") .. "}"
end

-- Decoding ------------------------------------------------------------------------------------

-- A reader takes a text and a position. It returns the token's kind, as error messages name it, its
-- value and the position after it. On an error it returns only the error's text and position.
local READERS = {}

for mark, kind in pairs({
  ["{"] = "T_OBJ_BEGIN", ["}"] = "T_OBJ_END", ["["] = "T_ARR_BEGIN", ["]"] = "T_ARR_END",
  [":"] = "T_COLON", [","] = "T_COMMA", ["\0"] = "T_END",
}) do
  READERS[byte(mark)] = function(_, at) return kind, nil, at + 1 end
end

local function utf8(code)
  if code < 0x80 then return char(code) end
  local tail, lead_max = "", 0x3f
  while code > lead_max do
    tail, code, lead_max = char(0x80 + code % 64) .. tail, floor(code / 64), floor(lead_max / 2)
  end
  return char(0xfe - 2 * lead_max + code) .. tail
end

-- The character of a `\u` escape, and the position after it.
local function unicode(text, at)
  local code = tonumber(match(text, "^\\u(%x%x%x%x)", at) or "", 16)
  if not code then return nil end
  if code < 0xd800 or code > 0xdfff then return utf8(code), at + 6 end
  local low = code < 0xdc00 and match(text, "^\\u([dD][c-fC-F]%x%x)", at + 6)
  return low and utf8(0x10000 + (code - 0xd800) * 0x400 + tonumber(low, 16) - 0xdc00), at + 12
end

READERS[byte('"')] = function(text, at)
  local plain, behind = match(text, '^([^"\\%z]*)()', at + 1)
  if byte(text, behind) == 34 then return "T_STRING", plain, behind + 1 end
  local parts = { plain }
  while byte(text, behind) == 92 do
    local letter = sub(text, behind + 1, behind + 1)
    local character, after = UNESCAPED[letter], behind + 2
    if letter == "u" then character, after = unicode(text, behind) end
    if not character then return letter == "u" and "invalid unicode escape code" or "invalid escape code", behind end
    parts[#parts + 1] = character
    parts[#parts + 1], behind = match(text, '^([^"\\%z]*)()', after)
  end
  if byte(text, behind) ~= 34 then return "unexpected end of string", behind end
  return "T_STRING", concat(parts), behind + 1
end

-- Like C's strtod, this reads the longest prefix that is a number, including 0x1f, inf and nan.
local function read_number(text, at)
  local word = match(text, "^[%w.+-]*", at)
  for length = #word, 1, -1 do
    local number = tonumber(sub(word, 1, length))
    if number then return "T_NUMBER", number, at + length end
  end
  return "invalid number", at
end
for digit in string.gmatch("0123456789+-", ".") do READERS[byte(digit)] = read_number end

local function read_word(text, at)
  local word = sub(text, at, at + 3)
  if word == "true" then return "T_BOOLEAN", true, at + 4 end
  if word == "null" then return "T_NULL", null, at + 4 end
  if sub(text, at, at + 4) == "false" then return "T_BOOLEAN", false, at + 5 end
  word = lower(sub(word, 1, 3))
  if word == "inf" or word == "nan" then return read_number(text, at) end
  return "invalid token", at
end

local function decoded(text)
  local kind, value, start, behind = nil, nil, nil, 1

  local function advance()
    start = behind
    local code = byte(text, start) or 0
    if code <= 32 then
      start = match(text, "^[ \t\r\n]*()", start)
      code = byte(text, start) or 0
    end
    kind, value, behind = (READERS[code] or read_word)(text, start)
  end

  local function expected(what)
    fail("Expected " .. what .. " but found " .. kind .. " at character " .. (behind and start or value))
  end

  local function current(depth)
    if behind and value ~= nil then return value end
    local is_object = kind == "T_OBJ_BEGIN"
    if not is_object and kind ~= "T_ARR_BEGIN" then expected("value") end
    if depth > DEPTH_MAX then
      fail("Found too many nested data structures (" .. depth .. ") at character " .. start)
    end
    local made, count, closing = {}, 0, is_object and "T_OBJ_END" or "T_ARR_END"
    advance()
    if kind == closing then return made end
    while true do
      count = count + 1
      local key = count
      if is_object then
        key = kind == "T_STRING" and value or expected("object key string")
        advance()
        if kind ~= "T_COLON" then expected("colon") end
        advance()
      end
      made[key] = current(depth + 1)
      advance()
      if kind == closing then return made end
      if kind ~= "T_COMMA" then expected(is_object and "comma or object end" or "comma or array end") end
      advance()
    end
  end

  if find(sub(text, 1, 2), "%z") and #text >= 2 then fail("JSON parser does not support UTF-16 or UTF-32") end
  advance()
  local whole = current(1)
  advance()
  if kind ~= "T_END" then expected("the end") end
  return whole
end

local cjson = { null = null, _NAME = "cjson", _VERSION = "2.1.0" }

function cjson.encode(...)
  require_one_argument("encode", ...)
  return (encoded((...), 1))
end

function cjson.decode(...)
  require_one_argument("decode", ...)
  return (decoded(box.string_at("decode", 1, ...)))
end

for name in string.gmatch([[decode_invalid_numbers decode_max_depth encode_invalid_numbers encode_keep_buffer
  encode_max_depth encode_number_precision encode_sparse_array new]], "%S+") do
  cjson[name] = box.missing("cjson." .. name)
end

return cjson
