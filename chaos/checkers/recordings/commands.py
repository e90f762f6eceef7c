"""Redis commands on numbers, as the history has them. An operation's note names its command.

Each assignment writes its own multiple of `STRIDE`, so a number tells which assignment and how many
increments have made it. `shown` is the reply: the new number after an increment, and otherwise the
one that the command has found.
"""

import enum
from typing import Final

STRIDE: Final = 1_000_000


class RedisCommand(enum.StrEnum):
    """What a command does."""

    GET = "GET"
    SET = "SET"
    SET_NX = "SET NX GET"
    GETDEL = "GETDEL"
    INCR = "INCR"
    SWAP = "a script that swaps"
    TAKE = "a script that takes a token"
    """The script reads the key's number and sets it to that number plus one."""


COMMANDS: Final = frozenset(RedisCommand)
INCREMENTS: Final = (RedisCommand.INCR, RedisCommand.TAKE)
