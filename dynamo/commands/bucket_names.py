"""Stops a command whose arguments probably name a different bucket than the user means."""

from typing import Final

import click
from click.core import ParameterSource

from dynamo.core.buckets.property_settings import DATABASES

_DATABASE_NAMES: Final = frozenset(database.bucket.decode() for database in DATABASES)

allow_empty_option = click.option(
    "--allow-empty", is_flag=True, help="Write FILE even if no key matches, instead of failing."
)


class NoKeysSelected(click.ClickException):
    """Ends a dump or export whose selection is empty, which usually means a misspelled name."""

    def __init__(self, selection: str) -> None:
        super().__init__(
            f"no keys match {selection}. Check the names with `dynamo buckets --sizes`, or pass"
            " --allow-empty if you expect none"
        )


def is_database_name(name: str | None) -> bool:
    """Whether a Redis database has this name, so that a command needs an explicit `--type`."""
    return name in _DATABASE_NAMES


def require_unambiguous_bucket(name: str | None) -> None:
    """Raise `click.UsageError` if the current command has a database number but no `--type`."""
    source = click.get_current_context().get_parameter_source("bucket_type")
    if is_database_name(name) and source is not ParameterSource.COMMANDLINE:
        raise click.UsageError(
            f"bucket {name} is ambiguous; pass --type redis for Redis database {name}, or --type"
            " default for the bucket of the default type"
        )


def check_bucket_argument(_ctx: click.Context, _param: click.Parameter, name: str) -> str:
    """A callback for a BUCKET argument. click handles the given options before any argument."""
    require_unambiguous_bucket(name)
    return name
