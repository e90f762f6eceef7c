"""Sends the selected keys of a dump to the cluster, one page at a time."""

import hashlib
import time
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from msgspec.structs import replace

from dynamo.client.errors import Unavailable
from dynamo.commands.printing import as_one_line
from dynamo.commands.progress import ProgressLine
from dynamo.core.dumps.tombstone_hold import RENEWAL_MS
from dynamo.core.ids import Bucket, bucket_and_type_prefixes
from dynamo.errors import CodecError, DynamoError
from dynamo.features.dumps.commands.dump_requests import DumpClient
from dynamo.features.dumps.commands.restore_properties import PropertyRestorer
from dynamo.features.dumps.commands.restore_report import RestoreReport
from dynamo.features.dumps.rules.contents import (
    DumpGaps,
    DumpHeader,
    DumpPage,
    KeySelection,
    RestoredKeys,
    RestoreKeysRequest,
    RestorePreparation,
    encode,
)
from dynamo.features.dumps.rules.frames import FrameReader
from dynamo.system.times import format_time

_SOME_KEYS: Final = KeySelection(prefix=b"-")
"""Ends a run without recording that the cluster has had the keys, as any prefix does."""


class RestoreSelection:
    """The keys that `--type`, `--bucket`, `--prefix` and `--key` select.

    Attributes:
        selection: what the first three options select.
        names: the values of `--key`.
    """

    def __init__(self, selection: KeySelection, names: list[bytes]) -> None:
        self.selection = selection
        self.names = names
        self._prefix = selection.encoded_key_prefix()
        self._keys = {self._prefix + name for name in names}
        self._unseen = set(self._keys)
        self._has_matched = False

    @property
    def id(self) -> bytes:
        """A hash that is equal for equal options."""
        return hashlib.blake2b(encode((self._prefix, sorted(self._keys))), digest_size=16).digest()

    def includes(self, key: bytes) -> bool:
        """Whether an encoded key is selected."""
        return key in self._keys if self._keys else key.startswith(self._prefix)

    def states_in(self, page: DumpPage) -> dict[bytes, bytes]:
        """The selected keys of a page, with their states."""
        pairs = zip(page.keys, page.states, strict=True)
        states = {key: state for key, state in pairs if self.includes(key)}
        self._unseen.difference_update(states)
        self._has_matched |= bool(states)
        return states

    def require_matches(self) -> None:
        """Raise `CodecError` if the pages so far have lacked a named key, or any selected key."""
        if self._unseen:
            names = [key.removeprefix(self._prefix) for key in sorted(self._unseen)]
            listed = as_one_line(b", ".join(names).decode(errors="surrogateescape"))
            raise CodecError(f"the dump has no key {listed} in that bucket; check --type and --key")
        if self._prefix and not self._has_matched:
            raise CodecError("no keys in the dump match --type, --bucket and --prefix")


@dataclass(kw_only=True)
class RestoreRun:
    """The options and the progress of one restore.

    Attributes:
        before_ms: changes after this time are kept. If None, a node chooses it.
        may_lack: the pages so far may lack acknowledged writes.
        gaps: the nodes and buckets that they may lack.
        generations: the generations of the flushed buckets when the restore began.
        is_continued: an earlier, interrupted command began this restore.
        sent_s: when the last request was sent, by the monotonic clock.
    """

    keys: RestoreSelection
    report: RestoreReport
    retry_s: float
    undelete: bool
    replaces: bool
    roll_back: bool
    before_ms: int | None
    dry_run: bool
    keep_properties: bool
    apply_properties: bool
    may_lack: bool = False
    gaps: DumpGaps = field(default_factory=DumpGaps)
    generations: dict[bytes, int] = field(default_factory=dict)
    is_continued: bool = False
    sent_s: float = 0.0

    async def run(self, urls: list[str], reader: FrameReader, buckets: set[Bucket]) -> None:
        """Restore the selected keys. `buckets` are those that are known to have any."""
        header = self._selected_header(reader.header)
        selections = reader.header.selection, self.keys.selection
        narrowest = max(selections, key=lambda one: len(one.encoded_key_prefix()))
        async with DumpClient(urls) as client:
            request = await self._begin(client, header, narrowest)
            preparation = RestorePreparation(header, self.keep_properties, self.apply_properties)
            properties = PropertyRestorer(client, preparation, dry_run=self.dry_run)
            ending = replace(request, completes=_SOME_KEYS)
            try:
                await properties.begin(buckets)
            except Exception:
                # No key was restored, so the next command has nothing to continue.
                if self.before_ms is None and not self.is_continued:
                    with suppress(DynamoError):
                        await client.post("/admin/restore/keys", ending, RestoredKeys)
                raise
            label = "rolling back" if self.roll_back else "restoring"
            progress = ProgressLine("comparing" if self.dry_run else label, header.partitions)
            for page in reader.read_pages():
                states = self.keys.states_in(page)
                await properties.prepare_keys(states.keys())
                request = replace(request, with_siblings=properties.with_siblings)
                await self._send_page(client, request, page, states)
                self.gaps = self.gaps.union(page.gaps)
                self.may_lack |= page.may_lack
                progress.update(page.position.partition, self.report.counts.total())
            self.keys.require_matches()
            if not self.keys.names:
                ending = replace(request, completes=narrowest)
            if not self.dry_run:
                await self._send(client, ending)

    def _selected_header(self, header: DumpHeader) -> DumpHeader:
        selection = self.keys.selection
        if not selection.encoded_key_prefix():
            return header
        entries = [entry for entry in header.buckets if selection.includes(entry.name)]
        return replace(header, selection=selection, buckets=entries)

    async def _begin(
        self, client: DumpClient, header: DumpHeader, selection: KeySelection
    ) -> RestoreKeysRequest:
        """Check, before anything changes, that the cluster supports the options."""
        request = RestoreKeysRequest(
            origin=header.origin,
            dumped_ms=header.began_at_ms,
            undelete=self.undelete,
            replace=self.replaces,
            roll_back=self.roll_back,
            before_ms=self.before_ms,
            selection_id=self.keys.id,
            key_prefix=selection.encoded_key_prefix(),
            dry_run=self.dry_run,
        )
        self.sent_s = time.monotonic()
        try:
            response = await client.post("/admin/restore/keys", request, RestoredKeys)
        except Unavailable:  # a node that has just started may not have the cluster time yet
            response = await self._send(client, request)
        self.generations = response.generations
        self.is_continued = response.is_continued
        if response.before_ms is not None:
            self._announce_start(response, format_time(response.before_ms))
        return replace(request, before_ms=response.before_ms, held_since_ms=response.held_since_ms)

    def _announce_start(self, response: RestoredKeys, began_at: str) -> None:
        if self.before_ms is None and not self.dry_run:
            self.report.repeat_options = [f"--before={began_at}"]
        if response.is_continued:
            kind = "roll-back" if self.roll_back else "restore"
            ProgressLine.print_message(
                f"continuing the unfinished {kind} of {began_at}; later writes and deletes are kept"
            )
        if response.behind:
            warning = (
                f"warning: {', '.join(response.behind)} may have writes that the roll-back cannot"
                f" read, and therefore keeps; when all nodes are up, run it again with"
                f" --before={began_at}"
            )
            ProgressLine.print_message(as_one_line(warning))

    async def _send_page(
        self,
        client: DumpClient,
        request: RestoreKeysRequest,
        page: DumpPage,
        states: dict[bytes, bytes],
    ) -> None:
        keys = list(states)
        pieces = [piece for piece in page.pieces if self.keys.includes(piece.key)]
        if self.dry_run:
            pieces = []
        if request.held_since_ms is not None:
            buckets = {bucket_and_type_prefixes(key)[0] for key in keys}
            generations = {bucket: self.generations.get(bucket, 0) for bucket in buckets}
            request = replace(request, generations=generations)
        is_renewal_due = time.monotonic() - self.sent_s >= RENEWAL_MS / 1000
        if request.held_since_ms is not None and is_renewal_due:
            # The hold must also last while the command reads pages that have no selected keys.
            await self._send(client, request)
        while keys or pieces:
            part = replace(request, keys=keys, states=[states[key] for key in keys], pieces=pieces)
            verdicts = (await self._send(client, part)).verdicts
            self.report.add(keys, verdicts)
            keys = keys[len(verdicts) :]
            pieces = []

    async def _send(self, client: DumpClient, request: RestoreKeysRequest) -> RestoredKeys:
        self.sent_s = time.monotonic()
        post = partial(client.post, "/admin/restore/keys", request, RestoredKeys)
        return await client.retry(lambda _has_failed: post(), self.retry_s)
