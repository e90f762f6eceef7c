"""COMMAND describes each command as `redis-server` 7.0 does."""

import pytest

from dynamo.features.redis.server.commands.table import COMMANDS
from tests.conformance.redis.real_server import redis_server
from tests.support.redis_client import connected, front_end

NEWER = {"client|setinfo"}
OTHER_ARITY = {"exec"}  # the session refuses its arguments
NAMES = [one.name for one in COMMANDS if not one.name.startswith("sentinel|")]


def essence(described):
    name, arity, flags, *positions = described[:6]
    kept = {*flags} & {"write", "readonly", "movablekeys", "no_auth"}
    return name, None if name.decode() in OTHER_ARITY else arity, kept, positions


async def test_arity_flags_and_key_positions_match_redis(tmp_path):
    with redis_server(tmp_path) as port:
        async with front_end() as at, connected(port) as real:
            for name in sorted({*NAMES} - NEWER):
                ours, theirs = [
                    (await to.ask("COMMAND", "INFO", name))[0] for to in (at.client, real)
                ]
                assert essence(ours) == essence(theirs)
                assert len(ours) == len(theirs)


@pytest.mark.parametrize(
    "asked",
    [
        "GETKEYS MSET a 1 b 2",
        "GETKEYS eval s 2 a b c",
        "GETKEYS EVAL s 0",
        "GETKEYS MEMORY usage a",
        "GETKEYS RENAME a b",
        "GETKEYS GET a b",
        "GETKEYS ECHO a",
        "GETKEYS nothing a",
        "INFO nothing",
        "LIST FILTERBY PATTERN hgeta*",
        "LIST junk",
    ],
)
async def test_subcommand_replies_match_redis(asked, tmp_path):
    with redis_server(tmp_path) as port:
        async with front_end() as at, connected(port) as real:
            words = ("COMMAND", *asked.split())
            assert await at.client.ask(*words) == await real.ask(*words)


async def test_command_lists_each_command_once_with_its_subcommands():
    async with front_end() as at:
        described, count, names = await at.client.pipeline(
            ("COMMAND",), ("COMMAND", "COUNT"), ("COMMAND", "LIST")
        )
        assert len(described) == count
        below = [one[0] for family in described for one in family[9]]
        assert sorted(names) == sorted([one[0] for one in described] + below)
        assert {one.name.encode() for one in COMMANDS} <= {*names}
