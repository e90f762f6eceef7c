"""`dynamo user`, `grant` and `revoke`: who may log in, and do what."""

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import groupby
from pathlib import Path

import click
import msgspec

from dynamo.client.errors import Denied
from dynamo.client.sync_client import SyncClient, SyncUsers
from dynamo.commands.key_options import as_json, help_examples
from dynamo.commands.printing import ExitStatus, escape_unprintable, new_table, print_json
from dynamo.core.users.changes import RATE_MAX, UserChanged, UserInfo
from dynamo.core.users.passwords import CHOSEN_CHARS_MAX, CHOSEN_CHARS_MIN
from dynamo.core.users.permissions import Permission
from dynamo.credentials import trim_password, write_login_file
from dynamo.files.text_files import NotTextError, decode_text
from dynamo.shell import shell_command
from dynamo.terminal.console import plain_console
from dynamo.terminal.options import (
    STANDARD_OUTPUT,
    OutputPath,
    given_credential_options,
    suggested_command_line,
    with_connection_options,
    with_node_options,
)

_choose = click.option(
    "--choose",
    is_flag=True,
    help="Prompt for the password, or read it from standard input, instead of generating one.",
)
_save = click.option(
    "--save",
    type=OutputPath(),
    metavar="FILE",
    help="Save the credentials to a new login file instead of printing the password.",
)
_PERMISSIONS = "\n\n\b\nPermissions:\n  " + "\n  ".join(Permission)


@click.group(
    epilog=help_examples("dynamo user add shop --save shop.login", "dynamo user show shop")
)
def user() -> None:
    """Manage users.

    These commands require administrator credentials, even if authentication is disabled. On a
    node's machine, you can pass that node's settings file with --config instead.

    If a change has not reached every node, the command lists the remaining nodes and exits with
    status 5. Those nodes receive the change when they become reachable again.
    """


@user.command(
    epilog=help_examples(
        "dynamo user add alice --admin --config node.toml", "dynamo user add shop --save shop.login"
    )
)
@with_node_options
@click.option("--admin", is_flag=True, help="Grant all permissions on all resources.")
@_choose
@_save
@click.argument("name")
def add(urls: list[str], admin: bool, choose: bool, save: Path | None, name: str) -> None:
    """Create a user.

    The generated password is printed only once. A new user has no permissions until you run `dynamo
    grant`, unless you specify --admin.
    """
    chosen = _prepare_password(choose, save)
    with _users_client(urls) as users:
        changed = users.add(name, password=chosen, permissions=Permission if admin else ())
    _output_password(name, changed, chosen, save)
    _report_change(f"added user {name}", changed, save)


@user.command(
    epilog=help_examples(
        "dynamo user password alice --choose",
        "dynamo user password shop --keep-old --save new.login",
        "dynamo user password shop --drop-old",
    )
)
@with_node_options
@_choose
@_save
@click.option(
    "--keep-old", is_flag=True, help="Keep the current password valid until you use --drop-old."
)
@click.option(
    "--drop-old",
    is_flag=True,
    help="Invalidate the password retained by --keep-old, without setting a new one.",
)
@click.argument("name")
def password(
    urls: list[str], choose: bool, save: Path | None, keep_old: bool, drop_old: bool, name: str
) -> None:
    """Change a user's password."""
    if drop_old and (choose or save or keep_old):
        raise click.UsageError("--drop-old cannot be combined with --choose, --save or --keep-old")
    chosen = _prepare_password(choose, save)
    with _users_client(urls) as users:
        if drop_old:
            _report_change(f"dropped the old password of {name}", users.drop_old_password(name))
            return
        changed = users.set_password(name, chosen, keep_old=keep_old)
    _output_password(name, changed, chosen, save)
    _report_change(
        f"changed the password of {name}{'; the old one still works' if keep_old else ''}",
        changed,
        save,
    )


@user.command(epilog=help_examples("dynamo user limit shop 2000"))
@with_node_options
@click.argument("name")
@click.argument("requests", type=click.IntRange(0, RATE_MAX))
def limit(urls: list[str], name: str, requests: int) -> None:
    """Set a user's rate limit.

    REQUESTS is the maximum number of requests per second on each node. 0 removes the limit.
    """
    with _users_client(urls) as users:
        _report_change(f"{name} has {_limit_text(requests)}", users.limit(name, requests))


@user.command(epilog=help_examples("dynamo user remove shop"))
@with_node_options
@click.argument("name")
def remove(urls: list[str], name: str) -> None:
    """Remove a user, including the user's passwords and grants."""
    with _users_client(urls) as users:
        _report_change(f"removed user {name}", users.remove(name))


@user.command("list", epilog=help_examples("dynamo user list"))
@with_node_options
@as_json
def list_users(urls: list[str], as_json: bool) -> None:
    """List all users."""
    with _users_client(urls) as users:
        found = users.all()
    if as_json:
        print_json({"users": msgspec.to_builtins(found)})
        return
    table = new_table("user", "grants", "requests/s")
    for user in found:
        table.add_row(user.name, str(len(user.grants)), str(user.requests_per_s or "no limit"))
    plain_console().print(
        table if found else with_connection_options("no users; add one with `dynamo user add NAME`")
    )


@user.command(epilog=help_examples("dynamo user show shop"))
@with_node_options
@as_json
@click.argument("name")
def show(urls: list[str], as_json: bool, name: str) -> None:
    """Show a user's grants and rate limit."""
    with _users_client(urls) as users:
        found = users.get(name)
    if as_json:
        print_json(msgspec.to_builtins(found))
    else:
        click.echo(_describe_user(found))


@click.command(
    epilog=help_examples(
        "dynamo grant riak_kv.get,riak_kv.put on default carts to shop",
        "dynamo grant riak_kv.get on sessions to shop",
        "dynamo grant dynamo.publish,dynamo.subscribe on redis 'chat:*' to shop",
        "dynamo grant dynamo.observe on any to prometheus",
    )
    + _PERMISSIONS
)
@with_node_options
@click.argument("words", nargs=-1, metavar="PERMISSION,... on any|TYPE [BUCKET] to USER")
def grant(urls: list[str], words: Sequence[str]) -> None:
    """Grant permissions globally, or on a bucket type or bucket."""
    name, permissions, scope = _parse_grant(words, "to")
    with _users_client(urls) as users:
        changed = users.grant(name, permissions, *scope)
    _report_change(_describe_user(changed.user), changed)


@click.command(epilog=help_examples("dynamo revoke riak_kv.put on default carts from shop"))
@with_node_options
@click.argument("words", nargs=-1, metavar="PERMISSION,... on any|TYPE [BUCKET] from USER")
def revoke(urls: list[str], words: Sequence[str]) -> None:
    """Revoke permissions from a user.

    Specify the permissions and scope exactly as they were granted. Prints the user's remaining
    grants.
    """
    name, permissions, scope = _parse_grant(words, "from")
    with _users_client(urls) as users:
        changed = users.revoke(name, permissions, *scope)
    _report_change(_describe_user(changed.user), changed)


def _parse_grant(words: Sequence[str], preposition: str) -> tuple[str, list[str], list[str]]:
    """Parse Riak's grant syntax into the user, the permissions, and the bucket type and bucket."""
    match words:
        case [permissions, "on", place, word, name] if "/" in place:  # TYPE/BUCKET, as in errors
            return _parse_grant([permissions, "on", *place.split("/", 1), word, name], preposition)
        # Refuse an empty type or bucket, as from an unset shell variable: it would widen the grant.
        case [permissions, "on", *scope, word, name] if (
            word == preposition and len(scope) in (1, 2) and all(scope)
        ):
            return name, permissions.split(","), [] if scope == ["any"] else scope
    raise click.UsageError(
        f"invalid syntax; for example: riak_kv.get,riak_kv.put on default carts {preposition} shop"
    )


@contextmanager
def _users_client(urls: Sequence[str]) -> Iterator[SyncUsers]:
    try:
        with SyncClient(urls, **given_credential_options()) as client:
            yield client.users
    except Denied as error:
        error.add_note(
            "On a node's machine, you can authenticate by passing --config with the node's"
            " settings file."
        )
        raise


def _prepare_password(choose: bool, save: Path | None) -> str | None:
    """Check that the login file `save` can be created, and with `choose` read a password.

    Returns that password, or None without `choose`. Call it before changing the user.
    """
    if save is not None and save != STANDARD_OUTPUT:
        try:
            save.touch(0o600, exist_ok=False)
            save.unlink()
        except OSError as error:
            raise click.ClickException(f"cannot create {save}: {error.strerror}") from error
    if not choose:
        return None
    if sys.stdin.isatty():
        chosen: str = click.prompt(
            "New password", hide_input=True, confirmation_prompt=True, err=True
        )
    else:
        try:  # a character takes up to 4 bytes
            chosen = decode_text(sys.stdin.buffer.readline(4 * (CHOSEN_CHARS_MAX + 3))).rstrip(
                "\r\n"
            )
        except NotTextError as error:
            raise click.UsageError(f"cannot read the password: {error}") from None
        chosen = trim_password(chosen, "standard input")
    if not CHOSEN_CHARS_MIN <= len(chosen) <= CHOSEN_CHARS_MAX:
        raise click.UsageError(
            f"the password must be between {CHOSEN_CHARS_MIN} and {CHOSEN_CHARS_MAX} characters"
            " long"
        )
    return chosen


def _output_password(
    name: str, changed: UserChanged, chosen: str | None, save: Path | None
) -> None:
    """Save the password, or print it if it was generated."""
    if save == STANDARD_OUTPUT:
        click.echo(f"{name}:{chosen or changed.password}")
    elif save is not None:
        try:
            write_login_file(save, name, chosen or changed.password or "")
        except OSError as error:
            raise click.ClickException(
                f"the password of {name} was set, but {save} could not be written:"
                f" {error.strerror}; set a new one with"
                f" `{suggested_command_line('user', 'password', name)}`"
            ) from error
        click.echo(f"credentials saved to {save}", err=True)
    elif changed.password:
        click.echo("password (it will not be shown again):", err=True)
        click.echo(changed.password)


def _report_change(done: str, changed: UserChanged, save: Path | None = None) -> None:
    # Use stderr if stdout has the password or login, so that `$(...)` captures only that.
    click.echo(done, err=changed.password is not None or save == STANDARD_OUTPUT)
    for warning in changed.warnings:
        click.echo(f"Warning: {escape_unprintable(warning)}", err=True)
    if changed.unaware:
        click.echo(
            f"no response from {', '.join(changed.unaware)}: the old passwords and grants may"
            " remain valid there until the connection is restored",
            err=True,
        )
        raise SystemExit(ExitStatus.UNSETTLED)


def _describe_user(info: UserInfo | None) -> str:
    if info is None:
        return "the user has since been removed"
    old = ", and its old password still works" if info.has_old_password else ""
    lines = [f"{info.name} has {_limit_text(info.requests_per_s)}{old}. Grants:"]
    for _, group in groupby(sorted(info.grants, key=lambda g: g.scope), key=lambda g: g.scope):
        grants = list(group)
        on = shell_command(*filter(None, (grants[0].bucket_type, grants[0].bucket))) or "any"
        lines.append(
            f"  {','.join(grant.permission for grant in grants)} on {escape_unprintable(on)}"
        )
    return "\n".join(lines) + ("" if info.grants else " none")


def _limit_text(requests_per_s: int) -> str:
    return f"a limit of {requests_per_s} requests/s per node" if requests_per_s else "no rate limit"
