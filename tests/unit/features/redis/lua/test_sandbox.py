"""Scripts cannot crash or stall the node, escape the sandbox or affect later scripts."""

import gc
import threading
import time

import pytest
from lupa import lua51

from dynamo.core.datatypes.operations import Script
from dynamo.core.support.work_units import WorkCounter
from dynamo.features.redis.lua.sandbox import BYTES_MAX, Sandbox
from dynamo.features.redis.rules.replies import Failure
from dynamo.features.redis.rules.scripts import STEPS_MAX
from dynamo.features.redis.server.commands.handshake import REDIS_VERSION

SANDBOX = Sandbox()  # one for all tests, as a node has one for all users
LONG = "local s = string.rep('%s', 1.5e6) "


def run(source, call=lambda words: list(words), work=None):
    try:
        return SANDBOX.run(Script(source.encode(), (), (), ()), call, 1, work or WorkCounter())
    except Failure as failure:
        return str(failure)


@pytest.mark.parametrize(
    "source",
    [
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "xpcall(function() while true do end end, function() while true do end end) return 1",
        "local function f() pcall(f) pcall(f) end f()",
        "local function f() return f() end f()",
        "while true do redis.pcall('get') end",
        "local t = {} for i = 1, 7000 do t[i] = 1 end while true do table.insert(t, 1, 1) end",
        "table.insert({}, -2^31, 1)",
        "local t = {1, 2, 3, 4} for i = 30, 0, -1 do t[2^i] = 1 t[2^i + 1] = 1 end"
        " while true do table.remove(t, 1) end",
        LONG % "a" + "while true do local t = s .. 'x' end",
        LONG % "1" + "while true do local n = s + 1 end",
        LONG % "\\0" + "local t = {} for i = 1, 999 do t[i] = s end table.sort(t)",
        LONG % "a" + "return s:find(s:sub(1e6) .. 'b', 1, true)",
        LONG % "a" + "return s:find('.-.-.-b')",
        LONG % "a" + "return s:find('[' .. ('b'):rep(1e6) .. ']*c')",
        LONG % "a" + "return pcall(string.gsub, s, '', s:sub(1, 1))",
        LONG % "(" + "return s:match('%b()')",
        LONG % "1" + "return cjson.decode(s .. ('x'):rep(1e5))",
        LONG % "\\1" + "while true do cjson.encode(s:sub(1e6)) end",
        "while true do collectgarbage() end",
        "local t = {} for i = 1, 16 do t = {t, t, t, t} end return cmsgpack.pack(t)",
        "local t = {} for i = 1, 50 do t = {t, t} end return t",
        "local t = {} for i = 1, 50 do t = {t, t} end return cjson.encode(t)",
    ],
)
@pytest.mark.script_limit
@pytest.mark.slow
def test_endless_script_is_stopped_and_counted(source):
    began_s, work = time.process_time(), WorkCounter()
    work.steps = STEPS_MAX * 4 // 5  # as after other scripts of a MULTI
    assert "timed out" in run(source, work=work)
    assert time.process_time() - began_s < 1
    assert work.steps >= STEPS_MAX
    assert run("return 1") == b":1\r\n"


@pytest.mark.parametrize(
    "source",
    [
        "local s = 'x' while true do s = s .. s end",
        "local s = 'x' while true do pcall(function() s = s .. s end) end",
        "return string.rep('x', 2^30)",
        LONG % "a" + "return {s, s, s}",
        LONG % "a" + "return redis.pcall(s, s, s)",
        LONG % "a" + "local t = {} for i = 1, 8 do t[i] = s .. i end redis.pcall('get')",
        LONG % "a" + "local t = {} for i = 1, 99 do t[i] = s .. i end",
        LONG % "a" + "return cmsgpack.pack({s, s, s})",
    ],
)
def test_memory_limit_is_enforced_per_script(source):
    assert f"limited to {BYTES_MAX} bytes" in run(source)
    assert run("return #redis.call(string.rep('x', 1e6))[1]") == b":1000000\r\n"


@pytest.mark.parametrize("size_bytes", [2**10, 2**20, 2**21 - 100])
def test_garbage_does_not_count_toward_memory_limit(size_bytes):
    source = f"local s = ('x'):rep({size_bytes}) for i = 1, 20 do local t = s .. i end"
    assert run(f"{source} return #redis.call('get')") == b":1\r\n"


SIMILAR = tuple(b"x".join(b"%c" % one for one in b"%016d" % n) + b"x" for n in range(40_000))


@pytest.mark.parametrize("as_reply", [False, True])
@pytest.mark.script_limit
@pytest.mark.slow
def test_time_limit_covers_value_conversion(as_reply):
    """Lua's hash skips the bytes in which these differ."""
    script = Script(b"return #redis.call('get')", (), () if as_reply else SIMILAR, ())
    began_s, work = time.process_time(), WorkCounter()
    work.steps = STEPS_MAX * 4 // 5
    with pytest.raises(Failure, match="timed out"):
        SANDBOX.run(script, lambda _: SIMILAR if as_reply else [], 1, work)
    assert time.process_time() - began_s < 1


@pytest.mark.slow
def test_json_round_trip_is_faster_than_4_million_additions():
    """They cost about 2 million. A bound in seconds would measure the machine."""

    def cpu_s(source):
        began_s = time.thread_time()
        assert run(f"{source} return 1") == b":1\r\n"
        return time.thread_time() - began_s

    json = """cjson.encode(cjson.decode('[' .. ('{"id":12345,"name":"a b"},'):rep(4000) .. '1]'))"""
    loop = "local n = 0 for i = 1, 4e6 do n = n + i end"
    assert any(cpu_s(json) < cpu_s(loop) for _ in range(3))


@pytest.mark.script_limit
@pytest.mark.slow
def test_cpu_time_of_other_threads_is_not_counted():
    def call(_):
        def burn():
            while time.thread_time() < 0.05:
                pass

        thread = threading.Thread(target=burn)
        thread.start()
        thread.join()

    work = WorkCounter()
    work.steps = STEPS_MAX - 30_000
    assert run("redis.call('get') for i = 1, 100 do end return 1", call, work) == b":1\r\n"


def test_script_sees_advertised_redis_version():
    assert REDIS_VERSION.encode() in run("return redis.REDIS_VERSION")


@pytest.mark.parametrize("count", [7990, 7995, 7997, 7999])
def test_call_accepts_all_unpacked_arguments(count):
    source = f"local t = {{}} for i = 1, {count} do t[i] = i end return redis.call(unpack(t))"
    words = tuple(b"%d" % number for number in range(1, count + 1))
    assert run(source, call=lambda given: int(given == words)) == b":1\r\n"


def test_oversized_reply_aborts_script():
    assert f"limited to {BYTES_MAX} bytes" in run(
        "pcall(redis.call, 1)", lambda _: [b"x" * 2**20] * 5
    )


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("return ('a'):rep(3e5):match(('a?'):rep(3e5))", "stack overflow"),
        ("return cmsgpack.unpack(('\\145'):rep(1e5))", "stack overflow"),
        ("return load(function() end)", "no load"),
        ("return pcall(string.dump, type)", "no string.dump"),
        ("return pcall(getmetatable('').__index.dump, type)", "no string.dump"),
        ("return coroutine.wrap(type)", "no coroutine"),
        ("return unpack({}, 0, 2^31 - 1)", "too many results"),
        ("return unpack({}, -2^31, 2^31 - 1)", "too many results"),
        ("local function f() return 1 + f() end f()", "stack overflow"),
        ("local t = {} t[1] = t return t", "64 levels"),
        ("return " + "(" * 300 + "1" + ")" * 300, "Error compiling"),
        ("local function f(a, b, --[[ ) ]] c, -- '\n d, ...) return ... end", "3 named parameters"),
        ("\x1bLuaQ", "bytecode"),
        ("return loadstring('return 1')", "no loadstring"),
    ],
)
def test_scripts_that_would_crash_lua_are_rejected(source, message):
    assert message in run(source)


def test_harmless_edge_cases_are_allowed():
    assert run("return string.rep('', 2^31 - 1)") == b"$0\r\n\r\n"
    assert run("return #'function f(a, b, c, d, ...)'") == b":27\r\n"


OUTSIDE = "os io python debug package require loadfile dofile getfenv setfenv newproxy print module"


@pytest.mark.parametrize("name", OUTSIDE.split())
def test_unsafe_globals_are_unavailable(name):
    assert lua51.LuaRuntime().eval(name) is not None, "even Lua without a sandbox lacks this name"
    assert f"nonexistent global variable '{name}'" in run(f"return type({name})")


@pytest.mark.parametrize("value", ["cjson.null", "math"])
def test_shared_values_hide_their_metatables(value):
    assert run(f"return type(getmetatable({value}))") == b"$3\r\nnil\r\n"


SHARED = """_G string table math redis cjson cjson.null bit cmsgpack struct coroutine
    getmetatable(_G) getmetatable('') getmetatable('').__index
    select(2,pairs(math)) rawget(_G,'math')"""


@pytest.mark.parametrize("table", SHARED.split())
@pytest.mark.parametrize(
    "change",
    [
        "T.left = 1",
        "rawset(T, 'left', 1)",
        "table.insert(T, 1)",
        "setmetatable(T, {})",
        "getmetatable(T).__index.left = 1",
    ],
)
def test_script_cannot_modify_shared_state(table, change):
    assert run(f"local T = {table} {change}").startswith("ERR")


def test_arguments_and_random_seed_are_reset_for_each_script():
    first = run("ARGV[1] = 'secret' local n = math.random(1e9) math.randomseed(7) return n")
    assert run("return ARGV[1] or math.random(1e9)") == first


def test_python_exception_cannot_be_caught_by_script():
    with pytest.raises(ZeroDivisionError):
        run("return pcall(redis.pcall, 'get')", lambda _: 1 / 0)


def test_memory_does_not_grow_with_script_count():
    def used_bytes():
        runtimes = [one for one in gc.get_objects() if type(one) is lua51.LuaRuntime]
        return sum(one.get_memory_used() for one in runtimes)

    gc.disable()  # a runtime that is discarded must be freed at once
    try:
        before_bytes = used_bytes()
        for number in range(400):
            run(f"return '{number:09999}'")
        assert used_bytes() - before_bytes < BYTES_MAX
    finally:
        gc.enable()
