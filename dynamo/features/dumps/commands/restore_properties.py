"""Has the cluster set up a dump's bucket types and properties before their keys are restored.

If a type already contains keys, defaults such as a TTL are set on each restored bucket instead. A
dump's header does not list those buckets, so they are named to the cluster as they are found.
"""

from collections.abc import Iterable, Set

import click
from msgspec.structs import replace

from dynamo.commands.printing import escape_unprintable
from dynamo.commands.progress import ProgressLine
from dynamo.core.ids import Bucket, bucket_and_type_prefixes, check_encoded_key, decode_bucket
from dynamo.features.dumps.commands.dump_requests import DumpClient
from dynamo.features.dumps.rules.contents import BUCKETS_MAX, RestoreNotes, RestorePreparation
from dynamo.terminal.options import suggested_command_line


def buckets_of(keys: Iterable[bytes]) -> set[Bucket]:
    """The buckets of valid encoded keys."""
    return set(map(decode_bucket, {bucket_and_type_prefixes(key)[0] for key in keys}))


class PropertyRestorer:
    """Sends the preparation requests of one restore, and prints each note once.

    Attributes:
        with_siblings: in a dry run, the types and buckets that would begin to keep siblings.
    """

    def __init__(
        self, client: DumpClient, preparation: RestorePreparation, *, dry_run: bool
    ) -> None:
        self.with_siblings: frozenset[Bucket] = frozenset()
        self._dry_run = dry_run
        self._client = client
        self._preparation = preparation
        self._prepared: set[Bucket] = set()
        self._per_bucket_types: list[bytes] = []
        self._printed: set[str] = set()

    async def begin(self, buckets: Set[Bucket]) -> None:
        """Prepare the types, and the buckets that are already known to have dumped keys."""
        await self._prepare(buckets, "nothing was restored")

    async def prepare_keys(self, keys: Set[bytes]) -> None:
        """Prepare the buckets of a page. Raises `CodecError` if a key is invalid."""
        if not self._per_bucket_types or len(self._prepared) > BUCKETS_MAX:
            return
        for key in keys:
            check_encoded_key(key)
        found = buckets_of(keys) - self._prepared
        if new := {name for name in found if name.bucket_type in self._per_bucket_types}:
            await self._prepare(new, "the restore was stopped")

    async def _prepare(self, buckets: Set[Bucket], consequence: str) -> None:
        listed = sorted(buckets)[:BUCKETS_MAX]
        request = replace(self._preparation, buckets=listed)
        path = "/admin/restore/preview" if self._dry_run else "/admin/restore"
        response = await self._client.post(path, request, RestoreNotes)
        if response.conflicts:
            raise _conflict_error(response.conflicts, consequence)
        self._prepared.update(listed)
        self._per_bucket_types = response.per_bucket_types
        self.with_siblings = self.with_siblings.union(response.with_siblings)
        label = "dry run: " if self._dry_run else ""
        for note in response.notes:
            if note not in self._printed:
                self._printed.add(note)
                ProgressLine.print_message(label + escape_unprintable(note))


def _conflict_error(conflicts: list[str], consequence: str) -> click.ClickException:
    lines = [
        f"{consequence}, because reads would not return the dumped values:",
        *(f"  {escape_unprintable(conflict)}" for conflict in conflicts),
        "If the cluster has not set them, pass --apply-properties to apply the dump's"
        " properties to the existing keys too. Otherwise, change them with"
        f" `{suggested_command_line('bucket-type', 'update')}` or"
        f" `{suggested_command_line('bucket', 'update')}`, or pass --keep-properties"
        " to restore anyway.",
    ]
    return click.ClickException("\n".join(lines))
