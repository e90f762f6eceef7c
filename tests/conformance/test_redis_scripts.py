"""Random commands and scripts get the same replies from a node as from a real `redis-server`.

The scripts avoid what `docs/redis/compatibility.md` lists as different, so none fails after
a write.
"""

import asyncio
import re
from random import Random

import pytest

from dynamo.features.redis.rules.scripts import script_sha1
from tests.conformance.redis.real_server import redis_server
from tests.conformance.redis.record_edges import (
    COMPARE,
    KEYS,
    WITH_KEYS,
    arguments,
    comparison,
    exchanges,
    is_time,
)
from tests.conformance.redis.replay import is_equal, play
from tests.search import SEARCH, sized
from tests.support.redis_client import front_end

VALUES = r"""
    nil; true; false; 0; -3; 3.99; -0.5; 2^53; 1e100; 0/0; ''; 'a b'; '\0\255\r\n'; {}; KEYS; ARGV
    {1, 'x', nil, 2}; {false, true, {{}}}; {ok = 'fine'}; {ok = 1}; {err = 'MY no\r\nway'}; {a = 1}
    type; redis.status_reply('a\nb'); redis.error_reply('MY own'); redis.error_reply('own')
    redis.error_reply('-MY own'); redis.error_reply(1); redis.sha1hex('x'); redis.sha1hex(7)
    redis.replicate_commands(); redis.LOG_WARNING; #redis.call('time'); redis.pcall()
    redis.pcall({}); redis.pcall('get'); ('ab'):rep(3); ('ab'):rep(-1); ('abc'):find('c')
    {('a.c'):find('.', 1, true)}; string.format('%5.2f %q', 1 / 3, 'a\n'); ('Ab'):upper():reverse()
    tostring(1e15); tonumber('0x1f'); {unpack({1, 2, 3}, 2)}; select('#', unpack({}, 1, 3))
    {pcall(error, 'x')}; {pcall(error, {err = 'y'})}
    {xpcall(function() error('x', 0) end, function(text) return text .. '!' end)}
    table.concat({1, 'a'}, '-'); math.floor(-1.5); math.random(5, 5); _VERSION
    cjson.encode({1, 'a/"\n\1', {a = 0.1}, {}, cjson.null, true}); cjson.encode({[3] = 1e20})
    cjson.decode(' [1, -2.5e1, "\\u00e9\\ud83d\\ude00\\n", [], true, null, false] ')
    cjson.decode('{"a": {"b": [7]}}').a.b; (pcall(cjson.decode, '[1,]'))
    (pcall(cjson.decode, '1 1')); (pcall(cjson.decode, '"a')); (pcall(cjson.encode, 0/0))
    (pcall(cjson.encode, {[20] = 1}))
"""

PROGRAMS = (
    "local t = {3, 1, 2} table.sort(t) table.insert(t, 2, 9) table.insert(t, 8) return t",
    "local t = {3, 1, 2} table.sort(t, function(a, b) return a > b end) return t",
    "local t = {1, 2, 3} return {table.remove(t, 1), table.remove(t), t, table.remove({})}",
    "\nerror('raised')",
    "error({err = 'MY own'})",
    "return nothing",
    "left = 1",
    "return (",
    "return redis.call('get')",
    "redis.pcall('set', KEYS[1], 1 / 3) return redis.pcall('get', KEYS[1])",
    "return {pcall(redis.call, 'hincrby', KEYS[1], 'f', 'x')}",
)

_SHOW = "local function show(r) return {type(r), type(r) == 'table' and (r.err or r.ok) or r} end "


def as_in_redis(words):
    """Here a SET NX whose expiry has passed never succeeds, and the score -0 is 0.

    GT compares absolute times: whether a TTL exceeds an equal one that was set just before depends
    on whether a millisecond has passed.
    """
    if words[0] in ("expire", "pexpire") and "GT" in words:
        return [f"{words[0]}at", *words[1:]]
    if words[0].startswith("z"):
        return ["0" if word == "-0" else word for word in words]
    is_absolute = words[0] == "set" and {"EXAT", "PXAT"} & set(words)
    return [word for word in words if not (is_absolute and word.upper() == "NX")]


def call(rng, key, function):
    """A command on a key in Lua, whose reply is in a fixed order and does not tell the time."""
    usable = [one for one in WITH_KEYS if one.plan and one.name not in COMPARE]
    command = rng.choice([one for one in usable if not is_time(one.name)])
    words = as_in_redis([command.name, key, *arguments(rng, command)])
    in_lua = ["KEYS[1]" if word in KEYS else f"'{word}'" for word in words]
    return f"redis.{function}({', '.join(in_lua)})"


def script(rng, key, values):
    match rng.randrange(5):
        case 0:
            return f"return {{{', '.join(rng.sample(values, 3))}}}"
        case 1:
            return rng.choice([f"return {rng.choice(values)}", rng.choice(PROGRAMS)])
        case 2:
            return f"return {call(rng, key, 'call')}"
    calls = (f"show({call(rng, key, 'pcall')})" for _ in range(rng.randint(1, 5)))
    return _SHOW + f"return {{{', '.join(calls)}}}"


def commands(rng, values):
    """Those of the recorded edge cases, with scripts between them and in their MULTIs."""
    is_in_multi = False
    for words in exchanges(rng):
        yield as_in_redis(words)
        is_in_multi = words == ["MULTI"] or (is_in_multi and words != ["EXEC"])
        source = script(rng, key := rng.choice(KEYS), values)
        rest = [rng.choice(["1"] * 20 + ["-1", "9", "x"]), key, "argument"]
        if is_in_multi or rng.random() < 0.8:
            yield ["EVAL", source, *rest]
        else:
            sha = script_sha1(source.encode()).decode()
            yield from (["SCRIPT", "LOAD", source], ["SCRIPT", "EXISTS", sha, "0" * 40])
            yield from (["EVALSHA", sha, *rest], ["EVALSHA_RO", "0" * 40, *rest])


@pytest.fixture
def port(tmp_path):
    with redis_server(tmp_path) as port:
        yield port


async def test_script_replies_match_redis(port):
    rng = Random(SEARCH.seed)
    values = re.split(r"; |\n +", VALUES.strip())
    each_once = [["EVAL", f"return {value}", "1", KEYS[0], "argument"] for value in values]
    each_once += [["EVAL", source, "1", KEYS[0]] for source in PROGRAMS]
    groups = [each_once] * 2 + [list(commands(rng, values)) for _ in range(sized(10, thorough=400))]
    differences = []
    async with front_end() as at:
        for number, sent in enumerate(groups):
            group = [
                {"protocol": 2 + number % 2, "send": words, "compare": COMPARE.get(words[0], "")}
                for words in sent
            ]
            theirs = await asyncio.to_thread(list, play(("127.0.0.1", port), group))
            ours = await asyncio.to_thread(list, play(("127.0.0.1", at.server.port), group))
            differences += [
                f"group {number}: {words}\n  got  {got}\n  want {want}"
                for words, got, want in zip(sent, ours, theirs, strict=True)
                if not is_equal(got, want, comparison(words[0], want))
            ]
    assert not differences, f"seed {SEARCH.seed}\n" + "\n".join(differences[:20])
