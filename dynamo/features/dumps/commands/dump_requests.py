"""What `dynamo dump` and `dynamo restore` share: options, retries, progress."""

import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

import click

from dynamo.client.answers import HttpAnswer, expect_status
from dynamo.client.client import Client
from dynamo.client.errors import BadAnswer, RateLimited
from dynamo.client.network.blocking import BlockingConnections
from dynamo.client.paths import name_bytes
from dynamo.client.requests import ClientRequest
from dynamo.commands.bucket_names import require_unambiguous_bucket
from dynamo.commands.progress import ProgressLine
from dynamo.core.ids import DEFAULT_BUCKET_TYPE
from dynamo.core.reports.wording import pluralize
from dynamo.errors import BadRequest, DynamoError
from dynamo.features.dumps.rules.contents import KeySelection, decode, encode
from dynamo.terminal.options import (
    FiniteRange,
    current_command_with_option,
    given_credential_options,
)

_T = TypeVar("_T")
_F = TypeVar("_F", bound=Callable[..., object])

ANSWER_S_MAX: Final = 120.0
PAUSES_S: Final = (0.05, 0.2, 1.0, 2.0)
"""The pause before each retry.

The first two retries are silent, as rebalancing often causes them.
"""

_QUIET_PAUSES: Final = 2

retry_option = click.option(
    "--retry",
    "retry_s",
    type=FiniteRange(min=0),
    default=60.0,
    show_default=True,
    metavar="SECONDS",
    help="How long to keep retrying failed requests.",
)

_OPTIONS: Final = (
    click.option(
        "--type", "bucket_type", metavar="TYPE", help="Include only keys of this bucket type."
    ),
    click.option("--bucket", metavar="BUCKET", help="Include only keys in this bucket."),
    click.option(
        "--prefix",
        metavar="TEXT",
        help="Include only keys that start with this prefix. Requires --bucket.",
    ),
    retry_option,
)


def with_dump_options(command: _F) -> _F:
    """Decorator that adds the options `--type`, `--bucket`, `--prefix` and `--retry`."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def key_selection_of(
    bucket_type: str | None, bucket: str | None, prefix: str | None
) -> KeySelection:
    """The selection of keys that `--type`, `--bucket` and `--prefix` describe.

    Raises:
        BadRequest: a name is too long.
    """
    if "" in (bucket_type, bucket):
        raise click.UsageError("--type and --bucket cannot be empty")
    if prefix is not None and bucket is None:
        raise click.UsageError("--prefix requires --bucket")
    require_unambiguous_bucket(bucket)
    of_type = name_bytes(bucket_type or (DEFAULT_BUCKET_TYPE if bucket else b""))
    selection = KeySelection(of_type, name_bytes(bucket or b""), name_bytes(prefix or b""))
    selection.encoded_key_prefix()
    return selection


class DumpClient(Client):
    """A client for internal endpoints that only the CLI uses, such as dump and restore."""

    def __init__(self, urls: Sequence[str], timeout_s: float = ANSWER_S_MAX) -> None:
        super().__init__(urls, timeout_s=timeout_s, direct=False, **given_credential_options())
        self.urls = urls

    async def send_request(self, request: ClientRequest) -> HttpAnswer:
        """Send a request, with failover."""
        return await self._client_parts.exchange(request, ANSWER_S_MAX)

    async def post(self, path: str, asked: object, shape: type[_T]) -> _T:
        """POST a MessagePack request, with failover, and decode the answer as `shape`."""
        request = ClientRequest(method="POST", path=path, body=encode(asked), is_idempotent=True)
        answer = await self.send_request(request)
        expect_status(answer, 200, read=False)
        try:
            return decode(answer.body, shape)
        except BadRequest as error:
            raise BadAnswer(str(error)) from error

    async def retry(self, attempt: Callable[[bool], Awaitable[_T]], retry_s: float) -> _T:
        """Repeat `attempt` until it succeeds. Its argument says whether an earlier one failed.

        Raises:
            DynamoError: a node rejected the request, or attempts kept failing for `retry_s`.
        """
        until_s = time.monotonic() + retry_s
        failures = 0
        last_report = ""
        while True:
            try:
                return await attempt(failures > 0)
            except DynamoError as error:
                is_refused = isinstance(error, BadRequest) and not isinstance(error, RateLimited)
                if is_refused or (failures >= _QUIET_PAUSES and time.monotonic() >= until_s):
                    raise
                if failures >= _QUIET_PAUSES and last_report != (last_report := str(error)):
                    ProgressLine.print_message(f"{last_report}; retrying for up to {retry_s:g} s")
            await self._client_parts.connections.sleep(PAUSES_S[min(failures, len(PAUSES_S) - 1)])
            failures += 1


class BlockingDumpClient(DumpClient):
    """A `DumpClient` for `run_blocking`, which all threads can share like a `SyncClient`."""

    _connections_type = BlockingConnections


class KeysInConflict(click.ClickException):
    """Ends an import that skipped conflicting keys, and shows how to overwrite them."""

    exit_code = 3

    def __init__(self, count: int) -> None:
        super().__init__(
            f"{pluralize(count, 'key was', 'keys were')} left unchanged because of conflicts. To"
            " overwrite the cluster's values with those in the file, run:\n"
            f"  {current_command_with_option('--replace')}"
        )
