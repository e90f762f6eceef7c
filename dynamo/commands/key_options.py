"""Arguments and options of the commands that work on buckets and keys."""

import functools
import re
from collections.abc import Callable
from typing import TYPE_CHECKING, cast

import click

from dynamo.client.paths import Quorum
from dynamo.commands.bucket_names import check_bucket_argument
from dynamo.commands.key_requests import KeyTarget
from dynamo.commands.remedies import with_available_remedies
from dynamo.core.ids import DEFAULT_BUCKET_TYPE
from dynamo.errors import QuorumError, in_plain_words
from dynamo.terminal.console import plain_console
from dynamo.terminal.options import FiniteRange, validate_quorum, with_node_options

if TYPE_CHECKING:
    from rich.console import Console

Command = Callable[..., None]

Entries = dict[str, list[str]]

TIMEOUT_S_DEFAULT = 10.0

_DURATION = re.compile(r"([0-9]{1,12}(?:\.[0-9]+)?)([smhd]?)")
_UNIT_S = {"": 1, "s": 1, "m": 60, "h": 3600, "d": 86400}


def help_examples(*lines: str) -> str:
    """Format example command lines for the end of a command's `--help`.

    The leading backspace character tells click not to rewrap the lines.
    """
    return "\b\n" + "\n  ".join(["Examples:" if len(lines) > 1 else "Example:", *lines])


def _parse_quorum(ctx: click.Context, param: click.Parameter, given: str | None) -> Quorum | None:
    text = validate_quorum(ctx, param, given)
    return cast("Quorum | None", int(text) if text is not None and text.isdecimal() else text)


def _parse_seconds(ctx: click.Context, param: click.Parameter, given: str | None) -> float | None:
    if given is None:
        return None
    if (duration := _DURATION.fullmatch(given)) is None:
        raise click.BadParameter(
            f"{given!r} is not a valid duration, such as 90, 1.5s, 30m, 12h or 7d."
        )
    return float(duration[1]) * _UNIT_S[duration[2]]


def _parse_index_entries(
    ctx: click.Context, param: click.Parameter, given: tuple[str, ...]
) -> Entries:
    entries: Entries = {}
    for entry in given:
        field, _, term = entry.partition("=")
        if not term or not field.lower().endswith(("_bin", "_int", "$key")):
            raise click.BadParameter(
                f"{entry!r} is not a valid index entry, such as user_bin=ann (text) or age_int=42"
                " (integer)."
            )
        entries.setdefault(field.lower(), []).append(term)
    return entries


def index_option(help_text: str) -> Callable[[Command], Command]:
    """The option `--index`, passed on as `indexes`."""
    return click.option(
        "--index",
        "indexes",
        multiple=True,
        callback=_parse_index_entries,
        metavar="FIELD=TERM",
        help=help_text,
    )


def _reject_empty(ctx: click.Context, param: click.Parameter, given: str | None) -> str | None:
    """Reject an empty version, typically an unset shell variable, instead of ignoring it."""
    if given is not None and not given.strip():
        raise click.ClickException(
            f"{param.opts[0]} must not be empty; use the value from `dynamo get --json`"
        )
    return given


def _trace_console(ctx: click.Context, param: click.Parameter, given: bool) -> "Console | None":
    return plain_console(stderr=True) if given else None


as_json = click.option("--json", "as_json", is_flag=True, help="Print the output as JSON.")
allow_partial_read = click.option(
    "--allow-partial",
    is_flag=True,
    help="Report a key as not found even if only stand-ins responded, although it may exist.",
)
bucket_type = click.option(
    "--type",
    "bucket_type",
    default=DEFAULT_BUCKET_TYPE.decode(),
    show_default=True,
    metavar="TYPE",
    help="Bucket type.",
)
group = click.option(
    "--group",
    metavar="NAME",
    help="Include only the keys of this group. The bucket type must have a group_separator.",
)
prefix = click.option(
    "--prefix", metavar="TEXT", help="Include only keys that start with this prefix."
)
context = click.option(
    "--context",
    metavar="TOKEN",
    help="Causal context from `dynamo get --json`, which identifies the values to replace.",
)
if_match = click.option(
    "--if-match",
    metavar="ETAG",
    callback=_reject_empty,
    help="Succeed only if the key still has this ETag, as shown by `dynamo get --json`. `*`"
    " matches any existing value.",
)
r = click.option(
    "-r",
    callback=_parse_quorum,
    metavar="QUORUM",
    help="Number of replicas that must respond to the read: a number, one, quorum or all."
    " Defaults to the bucket's setting.",
)
w = click.option(
    "-w",
    callback=_parse_quorum,
    metavar="QUORUM",
    help="Number of replicas that must store the write durably: a number, one, quorum or all."
    " Sets both w and dw. Defaults to the bucket's setting.",
)
strict = click.option(
    "--strict",
    is_flag=True,
    help="Count only the key's primaries towards the quorum, and fail instead of using stand-ins"
    " (fallback nodes).",
)
sloppy_condition = click.option(
    "--sloppy-condition",
    is_flag=True,
    help="Check the condition without requiring a majority of the key's primaries. Each side of a"
    " network partition can then have a winner.",
)
pr = click.option(
    "--pr",
    callback=_parse_quorum,
    metavar="QUORUM",
    help="Number of primaries that must respond to the read. Defaults to the bucket's setting.",
)
pw = click.option(
    "--pw",
    callback=_parse_quorum,
    metavar="QUORUM",
    help="Number of primaries that must store the write. Defaults to the bucket's setting.",
)
retry_writes = click.option(
    "--retry-writes",
    is_flag=True,
    help="Retry if the outcome is unknown, which can undo another client's concurrent write or"
    " delete. Writes to consistent buckets are always retried, and take effect once.",
)
trace = click.option(
    "--trace",
    is_flag=True,
    callback=_trace_console,
    help="Wait for all replicas, and print each replica's response to standard error.",
)
ttl = click.option(
    "--ttl",
    "ttl_s",
    callback=_parse_seconds,
    metavar="DURATION",
    help="Time to live, in seconds or with a unit (30m, 12h, 7d). 0 disables expiry. Defaults to"
    " the bucket's setting.",
)
ttl_jitter = click.option(
    "--ttl-jitter",
    type=FiniteRange(min=0, max=1, max_open=True),
    metavar="FRACTION",
    help="Randomize the TTL by up to this fraction. For example, 0.1 turns 60 seconds into 54 to"
    " 66 seconds. Defaults to the bucket's setting.",
)


def timeout_option(default_s: float) -> Callable[[Command], Command]:
    """The option `--timeout-s`."""
    return click.option(
        "--timeout-s",
        type=FiniteRange(min=0.001),
        default=default_s,
        show_default=True,
        metavar="SECONDS",
        help="Timeout for the whole command.",
    )


def key_target_options(command: Command) -> Command:
    """Decorator that adds BUCKET, KEY, and the options for nodes, bucket type and timeout.

    The command receives them as one `KeyTarget`. The options `strict`, `sloppy_condition`, `pr`,
    `pw` and `retry_writes` go into the `KeyTarget` too, if the command has them.
    """

    @with_node_options
    @bucket_type
    @timeout_option(TIMEOUT_S_DEFAULT)
    @click.argument("bucket", callback=check_bucket_argument)
    @click.argument("key")
    @functools.wraps(command)
    def with_target(
        urls: list[str],
        bucket_type: str,
        timeout_s: float,
        bucket: str,
        key: str,
        strict: bool = False,
        sloppy_condition: bool = False,
        pr: Quorum | None = None,
        pw: Quorum | None = None,
        retry_writes: bool = False,
        **others: object,
    ) -> None:
        where = KeyTarget(
            urls=urls,
            bucket_type=bucket_type,
            bucket=bucket,
            key=key,
            timeout_s=timeout_s,
            sloppy=False if strict else None,
            sloppy_condition=sloppy_condition or None,
            pr=pr,
            pw=pw,
            retry_writes=retry_writes,
        )
        try:
            command(where, **others)
        except QuorumError as error:
            if error.explanation:
                offered = click.get_current_context().params
                in_plain_words(error, with_available_remedies(error.explanation, offered))
            raise

    return with_target
