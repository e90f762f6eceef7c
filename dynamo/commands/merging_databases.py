"""Asks for confirmation on a terminal before a change makes an ordered Redis database merging.

A script is not asked. It prints the same text as a warning, which the node returns.
"""

import sys
import warnings
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress

import click

from dynamo.client.answers import JsonObject
from dynamo.client.errors import Denied, Refused
from dynamo.client.sync_client import SyncClient
from dynamo.core.buckets.merging_databases import has_majorities, merging_warning
from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_rules import coerce_properties
from dynamo.core.buckets.property_settings import DATABASES, REDIS_TYPE
from dynamo.core.support.warning_codes import WarningCode
from dynamo.terminal.options import given_credential_options

yes_option = click.option(
    "--yes", is_flag=True, help="Do not prompt before a Redis database loses its transactions."
)


def databases_to_confirm(
    urls: Sequence[str], bucket_type: str, bucket: str, changes: JsonObject | None = None
) -> list[str]:
    """The databases of a bucket or type that have majority quorums, and lose them by `changes`.

    Without `changes`, all with such quorums are returned. Without a terminal, none is.
    """
    if bucket_type != REDIS_TYPE.decode() or not (sys.stdin and sys.stdin.isatty()):
        return []
    names = [database.bucket.decode() for database in DATABASES]
    valid, _ = coerce_properties(changes or {})
    found = []
    with SyncClient(urls, **given_credential_options()) as client, suppress(Denied, Refused):
        for name in (name for name in names if bucket in ("", name)):
            before = client.bucket(name, bucket_type=bucket_type).properties()
            if _is_ordered(before) and (changes is None or not _is_ordered({**before, **valid})):
                found.append(name)
    return found


def _is_ordered(properties: Mapping[str, object]) -> bool:
    return has_majorities(Properties.from_checked(properties, rw_is_set=False))


def confirm_merging(databases: Iterable[str]) -> bool:
    """Ask whether these databases may become merging, or exit. Returns False if there are none."""
    if warning := merging_warning(name.encode() for name in databases):
        click.confirm(f"Warning: {warning}\nContinue?", abort=True)
        warnings.filterwarnings("ignore", f".*{WarningCode.MERGING_DATABASE}")
    return bool(warning)
