-- The library `cmsgpack`: MessagePack (https://msgpack.org) without its binary and extension types.

local box = ...

local fail = box.fail
local byte, char, sub, concat = string.byte, string.char, string.sub, table.concat
local abs, floor, frexp, ldexp, max, huge = math.abs, math.floor, math.frexp, math.ldexp, math.max, math.huge

local DEPTH_MAX = 16 -- deeper tables are packed as nil

-- IEEE 754. A number is `significand` whole units of 2 ^ (max(exponent, 1) - bias - fraction_bits).
local SINGLE = { tag = 0xca, size = 4, fraction_bits = 23, bias = 127 }
local DOUBLE = { tag = 0xcb, size = 8, fraction_bits = 52, bias = 1023 }

-- Packing -------------------------------------------------------------------------------------

-- Negative numbers come out in two's complement.
local function big_endian(number, size)
  local bytes = ""
  for _ = 1, size do bytes, number = char(number % 256) .. bytes, floor(number / 256) end
  return bytes
end

-- Packs a number as a SINGLE or DOUBLE float; nil if that form cannot hold it exactly.
local function as_float(number, form)
  local bits, exponent_max = form.fraction_bits, 2 * form.bias + 1
  local exponent, fraction = exponent_max, number ~= number and 2 ^ (bits - 1) or 0
  if abs(number) < huge then
    exponent = max(select(2, frexp(number)) - 1 + form.bias, 0)
    local significand = ldexp(abs(number), bits + form.bias - max(exponent, 1))
    if exponent >= exponent_max or significand % 1 ~= 0 then return nil end
    fraction = significand % 2 ^ bits
  end
  local is_negative = number < 0 or number ~= number and byte(tostring(number)) == byte("-")
  local rest_bits = 8 * form.size - 16
  local head = (is_negative and 0x8000 or 0) + ldexp(exponent, bits - rest_bits) + floor(fraction / 2 ^ rest_bits)
  return char(form.tag) .. big_endian(head, 2) .. big_endian(fraction, form.size - 2)
end

local function packed_number(number)
  if number % 1 ~= 0 or number < -2 ^ 63 or number >= 2 ^ 63 then
    return number == number and as_float(number, SINGLE) or as_float(number, DOUBLE)
  end
  if number >= -32 and number < 128 then return char(number % 256) end
  for power = 0, 3 do
    local size = 2 ^ power
    if number >= -256 ^ size / 2 and number < 256 ^ size then
      return char((number < 0 and 0xd0 or 0xcc) + power) .. big_endian(number, size)
    end
  end
end

local function head(length, short_tag, short_count, tag_of_16_bits)
  if length < short_count then return char(short_tag + length) end
  if length < 256 and short_tag == 0xa0 then return char(0xd9, length) end
  if length < 2 ^ 16 then return char(tag_of_16_bits) .. big_endian(length, 2) end
  return char(tag_of_16_bits + 1) .. big_endian(length, 4)
end

-- The number of keys, and whether they are 1 to that number.
local function shape(t)
  local count, last = 0, 0
  for key in next, t do
    count = count + 1
    last = type(key) == "number" and key >= 1 and key % 1 == 0 and max(last, key) or huge
  end
  return count, last == count
end

local function add(pieces, value, depth)
  local kind = type(value)
  if kind == "string" then
    pieces[#pieces + 1] = head(#value, 0xa0, 32, 0xda)
    pieces[#pieces + 1] = value
  elseif kind == "number" then
    pieces[#pieces + 1] = packed_number(value)
  elseif kind ~= "table" or depth == DEPTH_MAX then
    pieces[#pieces + 1] = char(value == true and 0xc3 or value == false and 0xc2 or 0xc0)
  else
    local fields = box.fields(value)
    local count, is_array = shape(fields)
    pieces[#pieces + 1] = is_array and head(count, 0x90, 16, 0xdc) or head(count, 0x80, 16, 0xde)
    if is_array then
      for at = 1, count do add(pieces, fields[at], depth + 1) end
    else
      for key, field in next, fields do
        add(pieces, key, depth + 1)
        add(pieces, field, depth + 1)
      end
    end
  end
end

local function pack(...)
  local values, count, pieces = { ... }, select("#", ...), {}
  if count == 0 then box.bad_argument("pack", 0, "MessagePack pack needs input.") end
  for at = 1, count do add(pieces, values[at], 0) end
  return concat(pieces)
end

-- Unpacking -----------------------------------------------------------------------------------

-- `input` is a table of `text`, and `read`: the number of bytes consumed so far.
local function take(input, size)
  input.read = input.read + size
  if input.read > #input.text then fail("Missing bytes in input.") end
  return sub(input.text, input.read - size + 1, input.read)
end

local function integer(input, size, is_signed)
  if size == 8 then return integer(input, 4, true) * 2 ^ 32 + integer(input, 4) end
  local bytes, number = take(input, size), 0
  for at = 1, size do number = number * 256 + byte(bytes, at) end
  return is_signed and byte(bytes) >= 128 and number - 256 ^ size or number
end

local function float(input, form)
  local bits, rest_bits = form.fraction_bits, 8 * form.size - 16
  local first, rest = integer(input, 2), integer(input, form.size - 2)
  local exponent = floor(ldexp(first % 0x8000, rest_bits - bits))
  local fraction = first % 2 ^ (bits - rest_bits) * 2 ^ rest_bits + rest
  local size = ldexp(fraction + (exponent > 0 and 2 ^ bits or 0), max(exponent, 1) - form.bias - bits)
  if exponent == 2 * form.bias + 1 then size = fraction == 0 and huge or abs(huge - huge) end
  return first >= 0x8000 and -size or size
end

local function value(input)
  local tag = byte(take(input, 1))
  if tag < 0x80 or tag >= 0xe0 then return tag < 0x80 and tag or tag - 256 end
  if tag == 0xc0 then return nil end
  if tag == 0xc2 or tag == 0xc3 then return tag == 0xc3 end
  if tag == 0xca or tag == 0xcb then return (float(input, tag == 0xca and SINGLE or DOUBLE)) end
  if tag >= 0xcc and tag <= 0xd3 then return (integer(input, 2 ^ (tag % 4), tag >= 0xd0)) end
  if tag >= 0xa0 and tag < 0xc0 then return (take(input, tag - 0xa0)) end
  if tag >= 0xd9 and tag <= 0xdb then return (take(input, integer(input, 2 ^ (tag - 0xd9)))) end
  if tag >= 0xc0 and tag < 0xdc then fail("Bad data format in input.") end
  local made, is_map = {}, tag < 0x90 or tag >= 0xde
  for at = 1, tag < 0xa0 and tag % 16 or integer(input, 2 + tag % 2 * 2) do
    local key = at
    if is_map then key = value(input) end
    local field = value(input)
    if key == nil or key ~= key then error("table index is " .. (key and "NaN" or "nil"), 0) end
    made[key] = field
  end
  return made
end

-- Returns `count` values, with the next offset (or -1) at index 0. If limit and offset are 0, unpacks all.
local function unpacked(text, count_max, offset)
  if offset < 0 or count_max < 0 then
    fail("Invalid request to unpack with offset of " .. offset .. " and limit of " .. #text .. ".")
  end
  if offset > #text then fail("Start offset " .. offset .. " greater than input length " .. #text .. ".") end
  local input, found = { text = text, read = offset }, { count = 0 }
  found.is_all = count_max == 0 and offset == 0
  while input.read < #text and (found.is_all or found.count < count_max) do
    found.count = found.count + 1
    found[found.count] = value(input)
  end
  found[0] = input.read < #text and input.read or -1
  return found
end

local function unpacker(name, count_max, offset_at)
  return function(...)
    local text, offset = box.string_at(name, 1, ...), offset_at and select(offset_at, ...)
    local count = count_max or box.int_at(name, 2, ...)
    local found = unpacked(text, count, offset == nil and 0 or box.int_at(name, offset_at, ...))
    return unpack(found, found.is_all and 1 or 0, found.count)
  end
end

return {
  pack = pack,
  unpack = unpacker("unpack", 0),
  unpack_one = unpacker("unpack_one", 1, 2),
  unpack_limit = unpacker("unpack_limit", nil, 3),
  _NAME = "cmsgpack",
  _VERSION = "lua-cmsgpack 0.4.0",
}
