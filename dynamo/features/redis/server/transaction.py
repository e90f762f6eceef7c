"""The commands between a MULTI and its EXEC."""

from dataclasses import dataclass, field

from dynamo.core.users.permissions import Permission
from dynamo.errors import DynamoError
from dynamo.features.redis.rules.command import CommandPlan, Words, constant_reply_plan
from dynamo.features.redis.rules.replies import Failure, unsupported_error
from dynamo.features.redis.server import plans
from dynamo.features.redis.server.commands.command import RedisClient
from dynamo.features.redis.server.commands.table import Command
from dynamo.features.redis.server.parser import CommandLimits


@dataclass(slots=True)
class QueuedCommands:
    """The commands that a client has queued, and the permissions that they need.

    Attributes:
        reads_each_reply: the client has waited for the reply to MULTI, and has not named its
            library. It may be phpredis; see `error_for_each_command`.
    """

    queued: list[tuple[Command, Words]] = field(default_factory=list)
    needs: set[Permission] = field(default_factory=set)
    words: int = 0
    size_bytes: int = 0
    is_aborted: bool = False
    reads_each_reply: bool = False

    def add(self, command: Command, words: Words, size_bytes: int, limits: CommandLimits) -> None:
        """Queue a command. Raises a `Failure` if the MULTI exceeds a single command's limits."""
        self.words += len(words)
        self.size_bytes += size_bytes
        if self.words > limits.words_max or self.size_bytes > limits.bytes_max:
            raise unsupported_error(
                f"a MULTI is limited to {limits.words_max} arguments and {limits.bytes_max} bytes"
            )
        self.queued.append((command, words))
        self.needs.update(command.required_permissions(words))

    def plan(self, client: RedisClient) -> CommandPlan:
        """The plan for EXEC. Raises a `Failure` if it is aborted."""
        if self.is_aborted:
            raise Failure("EXECABORT Transaction discarded because of previous errors.")
        all_plans = []
        for command, words in self.queued:
            assert command.plan is not None, "others are not queued"
            try:
                plan = command.plan(client, words)
            except (Failure, DynamoError) as error:
                plan = constant_reply_plan(plans.failure_reply(client, error))
            all_plans.append(plan)
        return plans.combine_multi_plans(all_plans)


def error_for_each_command(error: bytes, count: int) -> bytes:
    """Turn the encoded error of an EXEC into an array that has it for each of `count` commands.

    phpredis 5 takes any reply to EXEC for the start of an array, and would wait for the elements
    until its timeout. Other clients get the single error, which is harder to overlook.
    """
    if not count or error.startswith(b"-EXECABORT"):
        return error
    return b"*%d\r\n%b" % (count, error * count)
