-- `cjson.encode`, `cjson.decode` and `cjson.null`, as Redis has them. They are written in Lua, so
-- that their work is counted. No pattern here goes back in its text.

local null, check_size = ...

local byte, char, find, format, gsub, match, sub =
  string.byte, string.char, string.find, string.format, string.gsub, string.match, string.sub
local concat, floor = table.concat, math.floor

local DEPTH_MAX = 1000

local UNESCAPED = { b = "\b", f = "\f", n = "\n", r = "\r", t = "\t", ['"'] = '"', ["\\"] = "\\", ["/"] = "/" }
local ESCAPED = { ["\127"] = "\\u007f" }
for code = 0, 31 do ESCAPED[char(code)] = format("\\u%04x", code) end
for letter, character in pairs(UNESCAPED) do ESCAPED[character] = "\\" .. letter end

local LITERALS = { ["true"] = true, ["false"] = false, null = null }

-- The length of a table whose keys are all positive whole numbers; otherwise 0.
local function array_length(t)
  local length, count = 0, 0
  for key in pairs(t) do
    if type(key) ~= "number" or key < 1 or key ~= floor(key) then return 0 end
    length, count = key > length and key or length, count + 1
  end
  if length > 10 and length > 2 * count then error("Cannot serialise table: excessively sparse array") end
  return length
end

local function encode(value, depth)
  local kind = type(value)
  if value == nil or rawequal(value, null) then return "null" end
  if kind == "boolean" or kind == "number" and value - value == 0 then return tostring(value) end
  if kind == "string" then
    check_size(#value)
    return '"' .. gsub(value, '[%c"\\/]', ESCAPED) .. '"'
  end
  if kind ~= "table" or depth > DEPTH_MAX then error("Cannot serialise this " .. kind) end
  local parts, length = {}, array_length(value)
  for at = 1, length do parts[at] = encode(rawget(value, at), depth + 1) end
  if length > 0 then return "[" .. concat(parts, ",") .. "]" end
  for key, field in pairs(value) do
    parts[#parts + 1] = encode(key .. "", depth) .. ":" .. encode(field, depth + 1)
  end
  return "{" .. concat(parts, ",") .. "}"
end

local function utf8(code)
  if code < 0x80 then return char(code) end
  local tail, lead_max = "", 0x3f
  while code > lead_max do
    tail, code, lead_max = char(0x80 + code % 64) .. tail, floor(code / 64), floor(lead_max / 2)
  end
  return char(0xfe - 2 * lead_max + code) .. tail
end

local function decode(text)
  check_size(#text)
  local at = 1

  local function fail() error("Expected valid JSON at character " .. at) end

  -- Consumes what a pattern matches here, and returns its capture.
  local function take(pattern)
    local _, last, found = find(text, pattern, at)
    at = last and last + 1 or at
    return found
  end

  local function takes(character)
    take("^[ \t\r\n]*")
    if byte(text, at) ~= byte(character) then return false end
    at = at + 1
    return true
  end

  local function escape()
    local code = tonumber(take("^\\u(%x%x%x%x)") or "", 16)
    if not code then return UNESCAPED[take("^\\(.)")] or fail() end
    if code < 0xd800 or code > 0xdfff then return utf8(code) end
    local low = code < 0xdc00 and take("^\\u([dD][c-fC-F]%x%x)") or fail()
    return utf8(0x10000 + (code - 0xd800) * 0x400 + tonumber(low, 16) - 0xdc00)
  end

  local function rest_of_string()
    local parts = { take('^([^"\\]*)') }
    while not take('^(")') do
      parts[#parts + 1] = escape()
      parts[#parts + 1] = take('^([^"\\]*)')
    end
    return concat(parts)
  end

  local function value(depth)
    if takes('"') then return rest_of_string() end
    local closing = takes("[") and "]" or takes("{") and "}"
    if not closing then
      local word = take("^([%w.+-]*)")
      if LITERALS[word] ~= nil then return LITERALS[word] end
      return match(word, "^[%d-]") and tonumber(word) or fail()
    end
    local made = {}
    if depth > DEPTH_MAX then fail() end
    if takes(closing) then return made end
    repeat
      local key = #made + 1
      if closing == "}" then
        key = takes('"') and rest_of_string() or fail()
        if not takes(":") then fail() end
      end
      made[key] = value(depth + 1)
    until not takes(",")
    return takes(closing) and made or fail()
  end

  local whole = value(1)
  take("^[ \t\r\n]*")
  if at <= #text then fail() end
  return whole
end

return {
  null = null,
  encode = function(value) return encode(value, 1) end,
  decode = function(text) return decode(sub(text, 1)) end,
}
