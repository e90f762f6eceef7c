"""The Lua libraries that scripts can use match those of a real `redis-server`.

Each expression runs in both under `pcall`, so the texts of errors are compared too.
"""

import re
import socket
from random import Random

import pytest

from dynamo.core.datatypes.operations import Script
from dynamo.core.support.work_units import WorkCounter
from dynamo.features.redis.lua.sandbox import Sandbox
from dynamo.features.redis.rules.replies import Failure, encode
from tests.conformance.redis.real_server import redis_server
from tests.search import SEARCH, sized

SHOW = """local function show(v) if type(v) == 'number' then return ('%.17g'):format(v) end
if type(v) == 'string' then return '"' .. v .. '"' elseif type(v) == 'function' then return 'f' end
if type(v) ~= 'table' then return tostring(v) end local all = {}
for k, e in pairs(v) do all[#all + 1] = show(k) .. '=' .. show(e) end table.sort(all)
return '{' .. table.concat(all, ',') .. '}' end
local function all(...) return show({n = select('#', ...), ...}) end
local function names(t) local all = {} for k, v in pairs(t) do all[k] = type(v) end return all end
"""

EXPRESSIONS = r"""
    names(_G); names(string); names(table); names(math); names(bit); names(coroutine); names(struct)
    redis; names(cjson); rawget(_G, 'bit') == bit; rawget(_G, 'nothing'); rawget(redis, 'call')
    next(bit) ~= nil; getmetatable(math); names(getmetatable(_G)); #string; cjson.encode(math.pi)
    getmetatable('').__index == string; getmetatable(cjson.null); type(cjson.null); cjson.null
    cjson.null.field; cjson.decode('null') == cjson.null; setmetatable(math, {}); rawget(1)
    getmetatable(setmetatable({}, {a = 1})); setmetatable({}, 1); pairs(); pairs(nil); next(1)
    setmetatable(setmetatable({}, {__metatable = 1}), {}); rawset({}, 1); rawset({}, nil, 1)
    collectgarbage(); collectgarbage('count') > 0; collectgarbage('x'); type(gcinfo()); nothing
    unpack({1, 2}, '2'); unpack({}, 1, 1e4); unpack(1); unpack({1}, 2^40); ('ab'):rep(2.9)
    string.rep(); string.rep(1, 2); table.insert({}, 1, 2, 3); table.insert(nil, 1); table.remove(1)
    table.sort({1, 'a'}); table.sort({1, 2}, 3); table.sort({1, 2}, function() error({a = 1}) end)
    table.foreach({a = 1}, function(k, v) return k .. v end); table.foreachi({5}, math.max)
    table.setn({}, 1); xpcall(function() error({err = 'x'}) end, type); xpcall(type)
    pcall(cjson.decode, '[1,]'); pcall(error); (select(2, pcall(error, {a = 1})))
    rawset(math, 1, 1); table.insert(math, 1)
    (function() math.pi = 3 end)(); (function() left = 1 end)()
    math.random(0); math.random(2, 1); math.random(1, 2, 3); math.randomseed()
    redis.set_repl(redis.REPL_ALL); redis.set_repl(); redis.set_repl(9); redis.breakpoint()
    redis.debug(1); redis.log(1); redis.log('x', 1); redis.log(9, 1); redis.log(0, 'x')
    redis.setresp(2); redis.setresp(4); redis.setresp(); redis.sha1hex(); redis.sha1hex({})
    redis.status_reply('a', 'b'); redis.error_reply('a', 'b')
    cjson.encode(); cjson.decode(1, 2); cjson.decode({}); cjson.encode(type); cjson.encode(1 / 0)
    cjson.encode({[true] = 1}); cjson.encode({[1.5] = 1}); cjson.encode({[20] = 1})
    cjson.encode(bit); cjson.decode(('['):rep(1001)); cjson._VERSION
    #cjson.encode(cjson.decode('[' .. ('{"id":12345,"name":"a b"},'):rep(4000) .. '1]'))
    cmsgpack.pack(); cmsgpack.unpack(); cmsgpack.unpack(''); cmsgpack.pack(type, cjson.null)
    cmsgpack.unpack_one('\1\2'); cmsgpack.unpack_one('\1\2', 1); cmsgpack.unpack_one('\1', 2)
    cmsgpack.unpack_limit('\1\2\3', 2); cmsgpack.unpack_limit('\1\2\3', 0, 1)
    cmsgpack.unpack_limit('\1', -1); cmsgpack.pack(('x'):rep(7e4)):sub(1, 6); cmsgpack._VERSION
    cmsgpack.pack((function() local t = {} t[1] = t return t end)())
    cmsgpack.pack({('x'):rep(20):byte(1, -1)}); cmsgpack.unpack('\207' .. ('\255'):rep(8))
    bit.band(); bit.bor(1, {}); bit.tohex(255, nil); bit.tobit('0x10'); bit.lshift(1)
    string.find(); string.gsub('a', 'a'); ('a'):gsub('a', {a = {}}); ('abc'):gsub('%w', '%2')
    ('a'):match(('(a?)'):rep(33)); ('abc'):gsub('b', 'x%'); string.gsub(123, 2, 4)
    (('a'):rep(1e6) .. 'b'):find(('b'):rep(100), 1, true); ('ab'):rep(20):find(('ba'):rep(12))
"""

REPLIES = r"""
    {double = 0.1}; {double = 1 / 0}; {double = 'x'}; {big_number = '12\n3'}; {map = {a = {1}}}
    {set = {a = 1}}; {map = 1, 2}; {verbatim_string = {format = 'md', string = 'a\nb'}}; math
    {verbatim_string = {string = 'a'}}; cjson.null; {1, cjson.null, 2}; {ok = ('x'):rep(5000)}
    {ok = 'a\0b'}; bit.band(); cjson.decode('x'); error(); error(1); ('a'):find('[')
"""

NUMBERS = """0 1 -1 5 31 32 33 -32 -33 127 128 -128 -129 255 256 65535 65536 -32769 2^31 -2^31 2^32
    -2^31-1 2^32+7 0x12345678 0xfedcba98 2^53 -2^53-2 2^60+2^20 2^63 -2^63 0.5 1.5 -2.5 0.1 1e38
    1e39 1e300 2^-149 2^-150 5e-324 1/0 -1/0 tonumber('nan') 1700000000123""".split()  # noqa: SIM905
BIT = ("tobit", "bnot", "band", "bor", "bxor", "lshift", "rshift", "arshift", "rol", "ror", "bswap")
ITEMS = r"""a b . %a %d %s %W %% %. %z [ab] [^a] [a-c1] []] [%]] [^%s] * + - ? ( ) () (a) (.-) (%a+)
    ^ $ %1 %2 %b() %baa %f[%w] %f[^a] % [ ] %f %b \0""".split()  # noqa: SIM905
JSON = r"""{ } [ ] : , "a" "" "\\n" "\\u00e9" "\\ud83d" "\\x" " 1 -2.5e3 0x1f 01 +1 1. - 1e nan -inf
    Infinity true false null nul x \0 \32 {"a": [1,""".split()  # noqa: SIM905


def split(text):
    return re.split(r"; |\n +", text.strip())


def joined(rng, parts, count_max):
    return "'" + "".join(rng.choices(parts, k=rng.randint(0, count_max))) + "'"


def value(rng, depth=0):
    match rng.randrange(5 if depth < 3 else 3):
        case 0 | 1:
            return rng.choice([*NUMBERS, "true", "false", "nil"])
        case 2:
            return f"('x'):rep({rng.choice([0, 1, 31, 32, 255, 256])})"
        case 3:
            return "{" + ", ".join(value(rng, depth + 1) for _ in range(rng.randrange(4))) + "}"
    return f"{{[{rng.choice(['1', '2', '0.5', 'true', repr('a')])}] = {value(rng, depth + 1)}}}"


def of_random(rng):
    draws = f"math.random(), math.random(10), math.random(-5, {rng.randrange(10**9)})"
    return f"(function() math.randomseed({rng.choice(NUMBERS)}) return {draws} end)()"


def of_bit(rng):
    numbers = ", ".join(rng.choices(NUMBERS, k=rng.choice([2, 3])))
    return (
        f"bit.{rng.choice(BIT)}({numbers}), bit.tohex({rng.choice(NUMBERS)}, {rng.randint(-9, 9)})"
    )


def of_cmsgpack(rng):
    packed = f"cmsgpack.pack({value(rng)}, {value(rng)})"
    garbled = joined(rng, [f"\\{code:03}" for code in (0, 1, 65, *range(128, 256))], 10)
    return rng.choice([packed, f"cmsgpack.unpack({packed})", f"cmsgpack.unpack({garbled})"])


def of_cjson(rng):
    return rng.choice(
        [f"cjson.encode({value(rng)})", *[f"cjson.decode({joined(rng, JSON, 5)})"] * 4]
    )


def of_patterns(rng):
    given = f"{joined(rng, [*'aaabb1 ().]', chr(92) + '000'], 9)}, {joined(rng, ITEMS, 4)}"
    match rng.randrange(4):
        case 0:
            return f"string.find({given}, {rng.randint(-3, 4)}, {rng.choice(['nil'] * 4 + ['1'])})"
        case 1:
            return f"string.match({given})"
        case 2:
            loop = f"for a, b in string.gmatch({given}) do t[#t + 1] = {{a, b}} end"
            return f"(function() local t = {{}} {loop} return t end)()"
    by = rng.choice(["'<%0%1%%>'", "'%2'", "''", "{a = 1, b = false}", "all"])
    return f"string.gsub({given}, {by}, {rng.choice(['nil', 'nil', '0', '2'])})"


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    with redis_server(tmp_path_factory.mktemp("redis")) as port:
        yield port


def theirs(port, source, protocol):
    sent = [[b"HELLO", b"%d" % protocol], [b"ECHO", b"cut"], [b"EVAL", source, b"0"], [b"QUIT"]]
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(b"".join(b"".join(part) for one in sent for part in encode(one, 2)))
        with connection.makefile("rb") as file:
            return file.read().partition(b"\r\ncut\r\n")[2].removesuffix(b"+OK\r\n")


def require_same(port, sources, protocol=2):
    sandbox, differences = Sandbox(), []
    for source in map(str.encode, sources):
        try:
            got = sandbox.run(Script(source, (), (), (), protocol=protocol), list, 1, WorkCounter())
        except Failure as failure:
            got = b"".join(next(encode(failure, protocol)))
        if got != (want := theirs(port, source, protocol)):
            differences.append(
                f"{source.splitlines()[-1]}\n  got  {got[:900]}\n  want {want[:900]}"
            )
    assert not differences, f"seed {SEARCH.seed}\n" + "\n".join(differences[:30])


def shown(expression):
    return f"{SHOW}return {{pcall(function() local s = all({expression}) return s end)}}"


def test_libraries_match_redis(port):
    require_same(port, map(shown, split(EXPRESSIONS)))


def test_unpack_limit_matches_redis(port):
    table = "(function() local t = {} for i = 1, %d do t[i] = i end return t end)()"
    calls = [
        f"select('#', 'rpush', 'k', unpack({table % count}{rest}))"
        for count in range(7996, 8002)
        for rest in ("", ", 1", ", 2", ", nil, nil", f", 1, {count}", ", 1, nil, 0")
    ]
    require_same(port, map(shown, calls))


@pytest.mark.parametrize("protocol", [2, 3])
def test_table_to_reply_conversion_matches_redis(port, protocol):
    require_same(port, [f"return {reply}" for reply in split(REPLIES)], protocol)


@pytest.mark.parametrize("draw", [of_random, of_bit, of_cmsgpack, of_cjson, of_patterns])
def test_random_calls_match_redis(port, draw):
    rng = Random(SEARCH.seed)
    require_same(port, [shown(draw(rng)) for _ in range(sized(1000, thorough=20_000))])
