-- `string.find`, `match`, `gmatch` and `gsub` (Lua 5.1 Reference Manual, 5.4.1).
--
-- A pattern can take exponential time, and the CPU limit's hook does not run inside C. So this
-- matcher is in Lua. It leaves to C only what takes linear time: scanning for one character class.

local box = ...

local fail, integer_at, string_at = box.fail, box.integer_at, box.string_at
local byte, char, find, match, sub = string.byte, string.char, string.find, string.match, string.sub
local concat, max, min = table.concat, math.max, math.min

local CAPTURES_MAX = 32
local SOUGHT_BYTES_MAX = 16 -- longest string or class left to C, which may compare all at each byte
local OPEN, POSITION = -1, -2 -- special capture lengths: not closed yet, or a position capture `()`

-- Parsing -------------------------------------------------------------------------------------

-- Returns a table that tells for each byte whether it is in a class such as `a`, `%d` or `[^,]`.
local function members(class)
  local anchored = class == "$" and "^%$" or "^" .. class
  return setmetatable({}, {
    __index = function(known, code)
      known[code] = find(char(code), anchored) ~= nil
      return known[code]
    end,
  })
end

-- The last position of the character class that begins at `at`.
local function end_of_class(pattern, at)
  local first = sub(pattern, at, at)
  if first == "%" and at == #pattern then fail("malformed pattern (ends with '%')") end
  if first ~= "[" then return first == "%" and at + 1 or at end
  at = at + (sub(pattern, at + 1, at + 1) == "^" and 2 or 1)
  repeat -- a ] that comes first is a member
    if at > #pattern then fail("malformed pattern (missing ']')") end
    at = at + (sub(pattern, at, at) == "%" and 2 or 1)
  until sub(pattern, at, at) == "]"
  return at
end

-- Parses the pattern item at `at`: its kind, its parameters, and where the next one begins.
local function parsed(pattern, at)
  local first, second = sub(pattern, at, at), sub(pattern, at + 1, at + 1)
  if first == "" then return { kind = "done" } end
  if first == "(" and second == ")" then return { kind = "(", length = POSITION, after = at + 2 } end
  if first == "(" or first == ")" then return { kind = first, length = OPEN, after = at + 1 } end
  if first == "$" and second == "" then return { kind = "$", after = at + 1 } end
  if first == "%" and second == "b" then
    if at + 3 > #pattern then fail("unbalanced pattern") end
    return { kind = "%b", opens = byte(pattern, at + 2), closes = byte(pattern, at + 3), after = at + 4 }
  end
  if first == "%" and second == "f" then
    if sub(pattern, at + 2, at + 2) ~= "[" then fail("missing '[' after '%f' in pattern") end
    local last = end_of_class(pattern, at + 2)
    return { kind = "%f", has = members(sub(pattern, at + 2, last)), after = last + 1 }
  end
  if first == "%" and find(second, "%d") then return { kind = "%n", number = tonumber(second), after = at + 2 } end
  local last = end_of_class(pattern, at)
  local class, repeats = sub(pattern, at, last), match(pattern, "^[*+?-]?", last + 1)
  local item = { kind = repeats, has = members(class), after = last + 1 + #repeats }
  if #class <= SOUGHT_BYTES_MAX and class ~= "^" and class ~= "$" then
    item.run, item.needs = "^" .. class .. "*()", (repeats == "" or repeats == "+") and class
  end
  return item
end

-- Matching ------------------------------------------------------------------------------------

-- A search is a table: text, pattern, the items that are parsed so far, and `count` captures with
-- their starts and lengths. Each of these functions takes it, an item and a position in the text.
-- It returns the position after a match of this item and all later ones, or nil.
local by_kind = {}

local function from(search, item_at, at)
  local item = search.items[item_at]
  if not item then
    item = parsed(search.pattern, item_at)
    search.items[item_at] = item
  end
  return by_kind[item.kind](search, item, at)
end

local function has_next(search, item, at)
  local code = byte(search.text, at)
  return code and item.has[code]
end

function by_kind.done(_, _, at) return at end

by_kind["$"] = function(search, _, at) return at > #search.text and at or nil end

by_kind[""] = function(search, item, at)
  if has_next(search, item, at) then return from(search, item.after, at + 1) end
end

by_kind["?"] = function(search, item, at)
  return has_next(search, item, at) and from(search, item.after, at + 1) or from(search, item.after, at)
end

by_kind["*"] = function(search, item, at)
  local text, has = search.text, item.has
  local longest = item.run and match(text, item.run, at) or at
  while longest <= #text and has[byte(text, longest)] do longest = longest + 1 end
  for stop = longest, at, -1 do
    local behind = from(search, item.after, stop)
    if behind then return behind end
  end
end

by_kind["+"] = function(search, item, at)
  if has_next(search, item, at) then return by_kind["*"](search, item, at + 1) end
end

by_kind["-"] = function(search, item, at)
  while true do
    local behind = from(search, item.after, at)
    if behind or not has_next(search, item, at) then return behind end
    at = at + 1
  end
end

by_kind["("] = function(search, item, at)
  local number = search.count + 1
  if number > CAPTURES_MAX then fail("too many captures") end
  search.count, search.starts[number], search.lengths[number] = number, at, item.length
  local behind = from(search, item.after, at)
  if not behind then search.count = number - 1 end
  return behind
end

by_kind[")"] = function(search, item, at)
  local number, lengths = search.count, search.lengths
  while number > 0 and lengths[number] ~= OPEN do number = number - 1 end
  if number == 0 then fail("invalid pattern capture") end
  lengths[number] = at - search.starts[number]
  local behind = from(search, item.after, at)
  if not behind then lengths[number] = OPEN end
  return behind
end

by_kind["%b"] = function(search, item, at)
  local text, depth = search.text, 1
  if byte(text, at) ~= item.opens then return nil end
  for place = at + 1, #text do
    local code = byte(text, place)
    depth = depth + (code == item.closes and -1 or code == item.opens and 1 or 0)
    if depth == 0 then return from(search, item.after, place + 1) end
  end
end

by_kind["%f"] = function(search, item, at)
  local before, here = at > 1 and byte(search.text, at - 1) or 0, byte(search.text, at) or 0
  if item.has[here] and not item.has[before] then return from(search, item.after, at) end
end

by_kind["%n"] = function(search, item, at)
  local text, start, length = search.text, search.starts[item.number], search.lengths[item.number]
  if item.number == 0 or item.number > search.count or length == OPEN then fail("invalid capture index") end
  if length ~= POSITION and sub(text, at, at + length - 1) == sub(text, start, start + length - 1) then
    return from(search, item.after, at + length)
  end
end

-- In Lua 5.1 a pattern ends at a zero byte.
local function new_search(text, pattern, may_anchor)
  local is_anchored = may_anchor and sub(pattern, 1, 1) == "^"
  pattern = match(pattern, "^%Z*", is_anchored and 2 or 1)
  return { text = text, pattern = pattern, is_anchored = is_anchored, items = {}, starts = {}, lengths = {} }
end

-- Finds the first match from `at` on. Returns where it begins, and the position after it.
local function next_match(search, at)
  while at and at <= #search.text + 1 do
    search.count = 0
    local behind = from(search, 1, at)
    if behind then
      search.start, search.behind = at, behind
      return at, behind
    end
    if search.is_anchored then return nil end
    local needs = search.items[1].needs
    at = at + 1
    if needs then at = find(search.text, needs, at) end
  end
end

local function whole(search) return sub(search.text, search.start, search.behind - 1) end

-- Returns a capture by number. If the pattern has none, capture 1 is the whole match.
local function capture(search, number)
  if number > max(search.count, 1) then fail("invalid capture index") end
  if search.count == 0 then return whole(search) end
  local start, length = search.starts[number], search.lengths[number]
  if length == OPEN then fail("unfinished capture") end
  return length == POSITION and start or sub(search.text, start, start + length - 1)
end

local function captures(search, count_min)
  local all = {}
  for number = 1, max(search.count, count_min) do all[number] = capture(search, number) end
  return all
end

-- The functions -------------------------------------------------------------------------------

local function arguments(name, ...)
  local text, pattern = string_at(name, 1, ...), string_at(name, 2, ...)
  local at = select(3, ...) == nil and 1 or integer_at(name, 3, ...)
  return text, pattern, min(max(at < 0 and #text + at + 1 or at, 1), #text + 1)
end

local function find_plain(text, part, at)
  local head = sub(part, 1, SOUGHT_BYTES_MAX)
  while true do
    box.tick()
    at = find(text, head, at, true)
    if not at then return nil end
    if sub(text, at, at + #part - 1) == part then return at, at + #part - 1 end
    at = at + 1
  end
end

local function expanded(search, template)
  local pieces, at = {}, 1
  while true do
    local escape = find(template, "%", at, true)
    pieces[#pieces + 1] = sub(template, at, (escape or 0) - 1)
    if not escape then return concat(pieces) end
    local escaped = sub(template .. "\0", escape + 1, escape + 1)
    local number = find(escaped, "%d") and tonumber(escaped)
    pieces[#pieces + 1] = number == 0 and whole(search) or number and capture(search, number) or escaped
    at = escape + 2
  end
end

local function replacement(search, with)
  local value
  if type(with) == "function" then
    value = with(unpack(captures(search, 1)))
  elseif type(with) == "table" then
    value = with[capture(search, 1)]
  else
    value = expanded(search, with .. "")
  end
  if value and type(value) ~= "string" and type(value) ~= "number" then
    fail("invalid replacement value (a " .. type(value) .. ")")
  end
  return value or whole(search)
end

local patterns = {}

function patterns.find(...)
  local text, pattern, at = arguments("find", ...)
  if select(4, ...) or not find(pattern, "^[^%z^$*+?.([%%-]*[$^*+?.([%%-]") then
    return find_plain(text, pattern, at)
  end
  local search = new_search(text, pattern, true)
  local start, behind = next_match(search, at)
  if not start then return nil end
  return start, behind - 1, unpack(captures(search, 0))
end

function patterns.match(...)
  local text, pattern, at = arguments("match", ...)
  local search = new_search(text, pattern, true)
  if not next_match(search, at) then return nil end
  return unpack(captures(search, 1))
end

function patterns.gmatch(...)
  local search, at = new_search(string_at("gmatch", 1, ...), string_at("gmatch", 2, ...), false), 1
  return function()
    local start, behind = next_match(search, at)
    if not start then return end
    at = max(behind, start + 1)
    return unpack(captures(search, 1))
  end
end
patterns.gfind = patterns.gmatch

local REPLACES = { string = true, number = true, table = true, ["function"] = true }

function patterns.gsub(...)
  local text, pattern, with, count_max = string_at("gsub", 1, ...), string_at("gsub", 2, ...), select(3, ...)
  count_max = count_max == nil and #text + 1 or box.int_at("gsub", 4, ...)
  if not REPLACES[type(with)] then box.bad_argument("gsub", 3, "string/function/table expected") end
  local search, pieces, count, at, copied_to = new_search(text, pattern, true), {}, 0, 1, 1
  while count < (search.is_anchored and min(count_max, 1) or count_max) do
    local start, behind = next_match(search, at)
    if not start then break end
    count = count + 1
    pieces[count] = sub(text, copied_to, start - 1) .. replacement(search, with)
    at, copied_to = max(behind, start + 1), behind
  end
  return concat(pieces) .. sub(text, copied_to), count
end

return patterns
