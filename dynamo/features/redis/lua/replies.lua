-- Turns what a script returns or raises into the bytes of its reply, as Redis does.

local box = ...

local concat, format, gsub, match, sub = table.concat, string.format, string.gsub, string.match, string.sub

local DEPTH_MAX = 64

local function without_breaks(text)
  box.require_size(#text)
  return (gsub(text, "[\r\n]", " "))
end

-- Cuts a text at its first zero byte, as Redis does with errors and statuses, and joins its lines.
local function one_line(text) return without_breaks(match(text, "^%Z*")) end

local function field(t, name, kind)
  local value = rawget(t, name)
  return type(value) == kind and box.fields(value)
end

local function bulk(text) return "$" .. #text .. "\r\n" .. text .. "\r\n" end

-- The bytes of a value that has no elements; otherwise nil.
local function scalar(value, is_resp3)
  local kind = type(value)
  if kind == "string" then return bulk(value) end
  if kind == "number" then return format(":%d\r\n", value) end
  if value == true then return ":1\r\n" end
  if kind ~= "table" then return is_resp3 and "_\r\n" or "$-1\r\n" end
  if field(value, "err", "string") then return "-" .. one_line(value.err) .. "\r\n" end
  if field(value, "ok", "string") then return "+" .. one_line(value.ok) .. "\r\n" end
  if field(value, "double", "number") then
    local digits = format("%.17g", value.double)
    return is_resp3 and "," .. digits .. "\r\n" or bulk(digits)
  end
  if field(value, "big_number", "string") then
    local digits = without_breaks(value.big_number)
    return is_resp3 and "(" .. digits .. "\r\n" or bulk(digits)
  end
  local verbatim = field(value, "verbatim_string", "table")
  if verbatim and field(verbatim, "format", "string") and field(verbatim, "string", "string") then
    if not is_resp3 then return bulk(verbatim.string) end
    local name = sub(match(verbatim.format, "^%Z*") .. "   ", 1, 3)
    return "=" .. sub(bulk(name .. ":" .. verbatim.string), 2)
  end
end

-- Encodes a script's return value in RESP2 or RESP3.
local function encoded(returned, protocol)
  local pieces, count, size, is_resp3 = {}, 0, 0, protocol == 3

  local function put(piece)
    count, size = count + 1, size + #piece
    pieces[count] = piece
    box.require_size(size)
  end

  local function add(value, depth)
    local whole = scalar(value, is_resp3)
    put(whole or "")
    if whole then return end
    if depth > DEPTH_MAX then box.refuse("a script's reply has at most " .. DEPTH_MAX .. " levels") end
    local map, set = field(value, "map", "table"), field(value, "set", "table")
    local head, length = count, 0
    if map or set then
      for key, element in next, map or set do
        length = length + ((is_resp3 or not map) and 1 or 2)
        add(key, depth + 1)
        if map then add(element, depth + 1) end
      end
    else
      for _, element in ipairs(value) do
        length = length + 1
        add(element, depth + 1)
      end
    end
    pieces[head] = (is_resp3 and (map and "%" or set and "~") or "*") .. length .. "\r\n"
  end

  add(returned, 1)
  return concat(pieces)
end

-- The text of an error. The CPU limit is off here, so it calls no metamethod of the script.
local function described(failure)
  if type(failure) ~= "table" then return one_line("ERR " .. tostring(failure)) end
  return one_line(field(failure, "err", "string") or "ERR unknown error")
end

return encoded, described
