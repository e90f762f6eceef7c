"""Records what Redis answers to random commands with edge values, odd options and wrong types.

    python -m tests.conformance.redis.record_edges PORT [--seed 1] [--groups 24] > edges.jsonl

PORT is that of a `redis-server` on this machine whose data may be lost.
"""

import argparse
import json
import re
import sys
from random import Random

from dynamo.core.users.permissions import Permission
from dynamo.features.redis.server.commands.table import COMMANDS
from tests.conformance.redis.replay import play

KEYS = ["{k}a", "{k}b", "{k}c"]
FIELDS = ["f", "g", ""]
NO_NUMBERS = ["x", "", "+1", "01", "1.5", "-0", str(2**63)]
NUMBERS = ["0", "1", "-1", "77", str(2**63 - 1), str(-(2**63)), *NO_NUMBERS]
TIMES = ["0", "-1", "900000", "900000", "4102444800000", str(-(2**63)), *NO_NUMBERS[:3]]
"""None ends during a replay, and none lies beyond 2**53 ms, where this store cuts them off."""

PATTERNS = ["*", "?", "[a-f]", "[^f]", "[g-a]", "\\f", "[", "[f", "[]", "[^]", "**g", "[f-", ""]
FLAGS = ["NX", "XX", "GET", "KEEPTTL", "PERSIST", "nx", "junk", "EX"]
COMPARE = {
    **dict.fromkeys(["smembers", "hkeys", "hvals"], "any order"),
    "hgetall": "pairs",
    "zscan": "scan pairs",
    "sscan": "scan",
    "hscan": "scan pairs",
}
AT_RANDOM = "spop", "srandmember", "hrandfield", "zrandmember"
BLOCKING = "blpop", "brpop", "blmpop", "blmove", "brpoplpush", "bzpopmin", "bzpopmax", "bzmpop"
WITH_A_SECOND_KEY = re.compile("msetnx|renamenx|copy|.move|rpoplpush|.(union|inter|diff).*")
"""`test_redis_random.py` draws these commands, with keys as their arguments."""

WITH_KEYS = [
    command
    for command in COMMANDS
    if command.needs
    and Permission.SCRIPT not in command.needs
    and (command.plan or command.name == "rename")
    and "|" not in command.name
    and command.name not in (*AT_RANDOM, *BLOCKING)
    and not WITH_A_SECOND_KEY.fullmatch(command.name)
]


def arguments(rng, command):
    pick, name = rng.choice, command.name
    if name in ("set", "getex"):
        options = [
            pick([[pick(FLAGS)], [pick(["EX", "PX", "EXAT", "PXAT"]), pick(TIMES)]])
            for _ in range(pick([0, 1, 1, 2, 3]))
        ]
        value = [pick(NUMBERS)] if name == "set" else []
        return [*value, *(word for option in options for word in option)]
    if "expire" in name and "time" not in name:
        return [pick(TIMES), *rng.sample(["NX", "XX", "GT", "lt", "junk"], pick([0, 0, 1, 2]))]
    if name in ("setex", "psetex"):
        return [pick(TIMES), pick(NUMBERS)]
    if name in ("hscan", "sscan"):
        options = [[], ["MATCH", pick(PATTERNS)], ["COUNT", pick(NUMBERS)], ["TYPE", "set"]]
        return [pick(["0", "0", "0", "x", ""]), *pick(options)]
    if name in ("mget", "del", "unlink", "exists", "rename"):
        choices = [KEYS]
    elif name == "mset":
        choices = [NUMBERS, KEYS]
    elif name in ("hset", "hmset", "hsetnx", "hincrby"):
        choices = [FIELDS, NUMBERS]
    else:
        choices = [FIELDS] if name[0] in "hs" else [NUMBERS]
    count = abs(command.arity) - 2 + (pick([0, 1, 2]) if command.arity < 0 else rng.random() < 0.05)
    return [pick(choices[at % len(choices)]) for at in range(count)]


def exchanges(rng):
    """A string, a hash and a set; then commands, some of them in a MULTI."""
    yield from (["SET", KEYS[0], "7"], ["HSET", KEYS[1], "f", "1"], ["SADD", KEYS[2], "f", "g"])
    for _ in range(20):
        is_multi = rng.random() < 0.15
        usable = [
            one
            for one in WITH_KEYS
            if not is_multi or (one.plan and one.name not in COMPARE and not is_time(one.name))
        ]
        chosen = rng.choices(usable, [5 if one.name == "set" else 1 for one in usable], k=4)
        some = [[one.name, rng.choice(KEYS), *arguments(rng, one)] for one in chosen]
        yield from [["MULTI"], *some, ["EXEC"]] if is_multi else some[:1]


def is_time(name):
    return name.endswith(("ttl", "time"))


def comparison(name, reply):
    """How another answer is compared with this one of Redis."""
    if name in COMPARE and reply[0] != "-":
        return COMPARE[name]
    if is_time(name) and reply[0] == ":" and reply[1] > 0:
        return f"within {2**53}"  # the sign tells whether it expires
    return ""


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("port", type=int)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--groups", type=int, default=24)
    options = parser.parse_args()
    rng = Random(options.seed)
    for number in range(options.groups):
        head = {"group": f"edges/{number}", "protocol": 2 + number % 2}
        group = [{**head, "send": words} for words in exchanges(rng)]
        for line, reply in zip(group, play(("127.0.0.1", options.port), group), strict=True):
            line["reply"] = reply
            if compare := comparison(line["send"][0], reply):
                line["compare"] = compare
            sys.stdout.write(json.dumps(line, separators=(",", ":")) + "\n")


if __name__ == "__main__":
    main()
