"""Refuses to start a node whose edited settings would make keys on its disk unreachable.

Requests cannot remove a bucket type that has keys, or change its data type or groups. An edit of
the settings can, and the file does not say what it replaced. So each node records the definitions
of its configured types, compares them at the next start, and searches the types that have changed.
A start with unchanged settings reads no keys. An edited `n_val` needs no check, because the
placement keeps the previous one until a rebalance has copied the keys.

Feature level 14 has no such record. There, a node only searches the types that are on its disk but
have no usable definition.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import msgspec

from dynamo.core.buckets.properties import Properties
from dynamo.core.buckets.property_audit import describe_bucket
from dynamo.core.buckets.property_settings import REDIS_TYPE, SLOTS_TYPE
from dynamo.core.cluster.gossip_records import GossipRecord
from dynamo.core.cluster.levels import NAME as LEVEL_GOSSIP_RECORD_NAME
from dynamo.core.cluster.levels import TYPE_RECORD_LEVEL, decode_level
from dynamo.core.consistent_buckets import require_single_object
from dynamo.core.datatypes.locks import has_any_lock
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import Bucket, decode_key, group_separator_in, type_prefix
from dynamo.core.objects.dead_keys import is_dead
from dynamo.errors import BadRequest, CodecError, Corrupted, StartupError
from dynamo.node.calls import await_commit
from dynamo.node.membership.cluster_view import ClusterView
from dynamo.node.membership.gossip_record_store import GossipRecordStore
from dynamo.node.stores.stores import Stores
from dynamo.storage.engine import PutRow
from dynamo.storage.pages import Page
from dynamo.storage.records import PARTITION_BYTES, prefix_range_end, seal, unseal
from dynamo.storage.tables import Table

log = logging.getLogger(__name__)

RECORD_KEY: Final = b"configured types"

_PAGE_KEYS: Final = 256
_FLUSH: Final = "to discard its keys, flush its buckets and wait until every node has dropped them"


class _Definition(NamedTuple):
    """The properties of an active type that determine how its keys are read."""

    datatype: str
    consistent: bool
    group_separator: bytes = b""


class _Hazard(NamedTuple):
    """A change to a type, which strands all its live keys, or those that it does not spare."""

    change: str
    remedy: str
    spares_single_objects: bool = False
    spares_separator: bytes | None = None


def _hazard_of_redefinition(before: _Definition, now: _Definition) -> _Hazard | None:
    if before.datatype != now.datatype:
        return _Hazard(
            f"changes its datatype from {before.datatype or 'none'} to {now.datatype or 'none'}",
            f"use a new bucket type or, {_FLUSH}",
        )
    if before.group_separator != now.group_separator:
        return _hazard_of_regrouping(now)
    if now.consistent and not before.consistent:
        return _Hazard(
            "becomes consistent", "resolve or delete these keys", spares_single_objects=True
        )
    return None


def _hazard_of_regrouping(now: _Definition) -> _Hazard:
    return _Hazard(
        "changes its group_separator",
        f"use a new bucket type or, {_FLUSH}",
        spares_separator=now.group_separator,
    )


class StrandedKeyCheck:
    """Compares the bucket types in the settings with those under which this node stored keys."""

    def __init__(
        self,
        view: ClusterView,
        stores: Stores,
        gossip_records: GossipRecordStore,
        now_ms: Callable[[], int],
    ) -> None:
        self._view = view
        self._stores = stores
        self._gossip_records = gossip_records
        self._now_ms = now_ms

    async def run(self) -> None:
        """Check the settings, and then record them. Call it once the stored records are loaded.

        Raises:
            StartupError: the settings would make a stored key unreachable.
            StorageError: the disk cannot be read or written.
        """
        recorded = self._read_record()
        problems = []
        for name, hazard in self._hazards(recorded):
            if key := await self._find_stranded_key(name, hazard):
                bucket = describe_bucket(Bucket(*decode_key(key)[:2]))
                problems.append(
                    f"\n  - {describe_bucket(Bucket(name, b''))} {hazard.change}, but {bucket} has"
                    f" {'siblings or data types' if hazard.spares_single_objects else 'keys'};"
                    f" {hazard.remedy}"
                )
        if problems:
            raise StartupError(
                "the [cluster] settings would make stored keys unreachable. Start all nodes with"
                " the previous settings, and resolve this before changing them"
                f" (docs/operate/limits.md#bucket-types-in-configuration-files):{''.join(problems)}"
            )
        self._gossip_records.rows_stored_with = self._rows_stored_with
        if self._view.level >= TYPE_RECORD_LEVEL and recorded != self._configured_types():
            await await_commit(partial(self._stores.engine.commit, [self._record_row()]))

    # -- the record ------------------------------------------------------------------------------

    def _definition(self, name: bytes) -> _Definition | None:
        """A type's current definition; None if it is missing or inactive."""
        properties = self._view.properties.properties_of((name, b""))
        if properties is None:
            return None
        return _Definition(properties.datatype, properties.consistent, properties.group_separator)

    def _configured_types(self) -> dict[bytes, _Definition]:
        registry = self._view.properties
        return {
            name: definition
            for name in {*registry.active_flag_by_type(), REDIS_TYPE}
            if (registry.configured_type(name) or registry.is_built_in_type(name))
            and (definition := self._definition(name))
        }

    def _record_row(self) -> PutRow:
        encoded = msgspec.msgpack.encode(dict(sorted(self._configured_types().items())))
        return PutRow(Table.META, RECORD_KEY, seal(RECORD_KEY, RECORD_KEY, encoded))

    def _rows_stored_with(self, record: GossipRecord) -> list[PutRow]:
        """The first record is stored in the commit that raises the feature level."""
        is_due = (
            record.name == LEVEL_GOSSIP_RECORD_NAME and decode_level(record) >= TYPE_RECORD_LEVEL
        )
        return [self._record_row()] if is_due else []

    def _read_record(self) -> dict[bytes, _Definition] | None:
        if (row := self._stores.engine.get(Table.META, RECORD_KEY)) is None:
            return None
        try:
            _, encoded = unseal(RECORD_KEY, 0, row)
        except Corrupted:
            log.warning("the record of the configured bucket types is damaged; replacing it")
            return None
        return msgspec.msgpack.decode(encoded, type=dict[bytes, _Definition])

    # -- changes ---------------------------------------------------------------------------------

    def _hazards(
        self, recorded: dict[bytes, _Definition] | None
    ) -> Iterator[tuple[bytes, _Hazard]]:
        previous: dict[bytes, _Definition | None] = {}
        if (
            recorded is None and not self._gossip_records.has_damaged_gossip_records
        ):  # a lost type looks dropped
            previous |= dict.fromkeys(self._types_on_disk())
        previous |= self._overridden_created_types()
        previous |= recorded or {}
        registry = self._view.properties
        for name, before in sorted(previous.items()):
            if (now := self._definition(name)) is not None:
                if before and (hazard := _hazard_of_redefinition(before, now)):
                    yield name, hazard
                elif before is None and now.group_separator and registry.configured_type(name):
                    yield name, _hazard_of_regrouping(now)
            elif registry.configured_type(name):
                yield name, _Hazard("is inactive", _FLUSH)
            elif before or not registry.created_type(name):  # its activation may not be on disk
                yield name, _Hazard("is no longer defined", _FLUSH)

    def _overridden_created_types(self) -> dict[bytes, _Definition]:
        """The types that a request has created and activated, and that the settings define too."""
        registry = self._view.properties
        overridden = {}
        for name in filter(registry.configured_type, registry.active_flag_by_type()):
            if (created := registry.created_type(name)) and created.active:
                properties = Properties.from_checked(created.all_properties, rw_is_set=False)
                overridden[name] = _Definition(
                    properties.datatype, properties.consistent, created.group_separator
                )
        return overridden

    # -- the disk --------------------------------------------------------------------------------

    def _types_on_disk(self) -> set[bytes]:
        """The types of all copies and hints, found by jumping from one type to the next."""
        names = set()
        for table in Table.OBJECTS, Table.HINTS:
            start: bytes | None = b""
            while start is not None and (found := self._stores.engine.keys(table, start, None, 1)):
                [storage_key] = found
                target_bytes = 1 + storage_key[0] if table is Table.HINTS else 0
                name_at = target_bytes + PARTITION_BYTES + 1
                if storage_key < start or len(storage_key) < name_at:
                    break  # the storage key is damaged
                name_end = name_at + storage_key[name_at - 1]
                names.add(storage_key[name_at:name_end])
                start = prefix_range_end(storage_key[:name_end])
        return names - {SLOTS_TYPE}

    async def _find_stranded_key(self, name: bytes, hazard: _Hazard) -> bytes | None:
        hints = self._stores.hints
        readers: list[Callable[[int, bytes, bytes, int], Page]] = [self._stores.objects.keys]
        readers += [partial(hints.keys, target) for target in hints.counts_by_target()]
        for read_page in readers:
            for partition in range(self._view.ring.partitions):
                after = b""
                has_more = True
                while has_more:
                    page, has_more = read_page(partition, type_prefix(name), after, _PAGE_KEYS)
                    for key, state in page:
                        if self._is_stranded(key, state, hazard):
                            return key
                        after = key
                    await asyncio.sleep(0)  # let a signal stop the node
        return None

    def _is_stranded(self, key: bytes, state: bytes, hazard: _Hazard) -> bool:
        if self._view.generations.is_flushed(key):
            return False
        if group_separator_in(key) == hazard.spares_separator:
            return False
        now_ms = self._now_ms()
        with suppress(CodecError):  # no settings make a malformed state readable
            siblings = decode_siblings(state)
            if is_dead(state, now_ms) and not has_any_lock(siblings):
                return False
            if not hazard.spares_single_objects:
                return True
            try:
                require_single_object(siblings, now_ms)
            except BadRequest:
                return True
        return False
