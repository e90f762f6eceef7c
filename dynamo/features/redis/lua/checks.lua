-- Checks and converts a library function's arguments as Lua's C functions do, with the same errors.
--
-- Each check takes the function's name, the argument's position, and all the arguments.

local box = ...

local fail, modf = box.fail, math.modf

function box.bad_argument(name, at, why)
  fail("bad argument #" .. at .. " to '" .. name .. "' (" .. why .. ")")
end

local function checker(expected, converted)
  return function(name, at, ...)
    local given = select(at, ...)
    local value = converted(given)
    if value == nil then
      local got = select("#", ...) < at and "no value" or type(given)
      box.bad_argument(name, at, expected .. " expected, got " .. got)
    end
    return value
  end
end

local function of_type(kind)
  return checker(kind, function(value) return type(value) == kind and value or nil end)
end

box.table_at, box.function_at = of_type("table"), of_type("function")
box.number_at = checker("number", function(value) return tonumber(value) end)

box.string_at = checker("string", function(value)
  local kind = type(value)
  return kind == "string" and value or kind == "number" and value .. "" or nil
end)

-- An integer argument, converted as by a cast to 64 bits in C.
box.integer_at = checker("number", function(value)
  local number = tonumber(value)
  return number and (number > -2 ^ 63 and number < 2 ^ 63 and modf(number) + 0 or -2 ^ 63)
end)

-- An integer argument, converted as by a cast to 32 bits in C.
function box.int_at(...)
  local low = box.integer_at(...) % 2 ^ 32
  return low < 2 ^ 31 and low or low - 2 ^ 32
end

function box.require_value(name, at, ...)
  if select("#", ...) < at then box.bad_argument(name, at, "value expected") end
end
