-- The library `bit` (https://bitop.luajit.org/api.html). Its results are signed numbers of 32 bits.

local box = ...

local abs, floor, frexp, min = math.abs, math.floor, math.frexp, math.min
local format, sub = string.format, string.sub

local RANGE = 2 ^ 32

-- An argument as an unsigned 32-bit number. Adding 2^52 + 2^51 rounds it into the low bits.
local function unsigned_at(name, at, ...)
  local number = box.number_at(name, at, ...)
  if number - number ~= 0 then return 0 end
  return abs((frexp(number + (2 ^ 52 + 2 ^ 51)))) * 2 ^ 53 % RANGE
end

local function signed(number)
  number = number % RANGE
  return number < RANGE / 2 and number or number - RANGE
end

local COMMON = { [0] = 0 } -- the bitwise AND of hexadecimal digits a and b, at index 16 * a + b
for at = 1, 255 do
  local one, other = floor(at / 16), at % 16
  COMMON[at] = one % 2 * (other % 2) + 2 * COMMON[floor(one / 2) * 16 + floor(other / 2)]
end

local function common(one, other)
  local result, weight = 0, 1
  while one > 0 and other > 0 do
    local its, others = one % 16, other % 16
    result = result + COMMON[its * 16 + others] * weight
    one, other, weight = (one - its) / 16, (other - others) / 16, weight * 16
  end
  return result
end

local function left(number, by) return number % 2 ^ (32 - by) * 2 ^ by end
local function right(number, by) return floor(number / 2 ^ by) end

local bit = {}

for name, joined in pairs({
  band = common,
  bor = function(one, other) return one + other - common(one, other) end,
  bxor = function(one, other) return one + other - 2 * common(one, other) end,
}) do
  bit[name] = function(...)
    local result = unsigned_at(name, 1, ...)
    for at = select("#", ...), 2, -1 do result = joined(result, unsigned_at(name, at, ...)) end
    return signed(result)
  end
end

for name, shifted in pairs({
  lshift = left,
  rshift = right,
  arshift = function(number, by) return right(signed(number), by) end,
  rol = function(number, by) return left(number, by) + right(number, 32 - by) end,
  ror = function(number, by) return right(number, by) + left(number, 32 - by) end,
}) do
  bit[name] = function(...) return signed(shifted(unsigned_at(name, 1, ...), unsigned_at(name, 2, ...) % 32)) end
end

function bit.tobit(...) return signed(unsigned_at("tobit", 1, ...)) end

function bit.bnot(...) return signed(-1 - unsigned_at("bnot", 1, ...)) end

function bit.bswap(...)
  local number, swapped = unsigned_at("bswap", 1, ...), 0
  for by = 0, 24, 8 do swapped = swapped * 256 + right(number, by) % 256 end
  return signed(swapped)
end

function bit.tohex(...)
  local number = unsigned_at("tohex", 1, ...)
  local digits = select("#", ...) < 2 and 8 or signed(unsigned_at("tohex", 2, ...))
  return sub(format(digits < 0 and "%08X" or "%08x", number), 9 - min(abs(digits), 8))
end

return bit
