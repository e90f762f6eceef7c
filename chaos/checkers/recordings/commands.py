"""How Redis commands on integer keys are recorded. An operation's `note` names its command.

Each assignment writes a distinct multiple of `STRIDE`, so a number identifies both the assignment
and how many increments followed it. `shown` is the reply: the new number after an increment, and
otherwise the number that the command found.
"""

import enum
from typing import Final

STRIDE: Final = 1_000_000


class RedisCommand(enum.StrEnum):
    """The Redis commands and scripts that the lab sends for integer keys."""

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
