"""Costly requests for any row of the table of Redis commands.

All name the key 1. Each database of `contents` has another kind of large value under it.
"""

from dynamo.features.redis.server.session import WORDS_MAX
from tests.support.redis_client import encode_command

END = b"$7\r\nthe end\r\n"

_HARD_PATTERN = b"*" + b"a?" * 500 + b"b*"


def contents(size_bytes):
    """For each database, the command that fills it."""
    numbers = range(min(size_bytes // 10, 9_999))
    return [
        ("SADD", 1, b"a" * size_bytes, *numbers),
        ("HSET", 1, 1, b"a" * size_bytes, *(n for n in numbers if n != 1 for _ in "kv")),
        ("SET", 1, b"a" * size_bytes),
    ]


def example(command):
    """The shortest use of a command."""
    name = command.name.split("|")
    arguments = [1] * (abs(command.arity) - len(name))
    return (*name, *arguments[:-1], 0) if "scan" in command.name else (*name, *arguments)


def requests(command, size_bytes):
    """By name, the bytes of many small things and of one large thing."""
    words = example(command)
    uses = {"": words}
    if "scan" in command.name:
        uses[" with a pattern"] = (*words, "MATCH", _HARD_PATTERN)
    elif command.name in ("keys", "config|get"):
        uses[" with a pattern"] = (*words[:-1], _HARD_PATTERN)
    found = {"a large word": encode_command(*words[:-1], b"1" * size_bytes)}
    for how, used in uses.items():
        one = encode_command(*used)
        many = one * min(size_bytes // len(one), WORDS_MAX // len(used))
        found[f"a MULTI{how}"] = encode_command("MULTI") + many + encode_command("EXEC")
        if count := min(size_bytes // 2**13, 128):
            found[f"a pipeline{how}"] = one * count
    if command.arity < 0:
        count = min(size_bytes // 22, WORDS_MAX // 2 - 4) * 2
        found["different words"] = encode_command(*words, *range(count))
        found["equal words"] = encode_command(*words, *[1] * count)
        line = " ".join(map(str, words)).encode() + b" 1" * min(count, 32_000) + b"\n"
        found["inline commands"] = line * (size_bytes // len(line))
    return found


def in_database(number, request):
    """A request for a new connection, whose answer ends with `END`."""
    return (
        encode_command("SELECT", number)
        + request
        + encode_command("RESET")
        + encode_command("ECHO", "the end")
    )
