"""Stores the gossip records on a node's disk, so that it knows its cluster after a restart."""

import asyncio
import logging
import sys
from collections.abc import Callable, Mapping

from dynamo.core.cluster.gossip_records import (
    NAME_BYTES_MAX,
    GossipRecord,
    GossipRecordRegistry,
    decode_gossip_record,
    encode_gossip_record,
)
from dynamo.errors import CodecError, DynamoError, Overloaded, StorageError
from dynamo.node.calls import await_commit
from dynamo.node.part import Job, Part
from dynamo.storage.engine import KEY_BYTES_MAX, Engine, OnCommit, PutRow
from dynamo.storage.tables import Table

log = logging.getLogger(__name__)

GOSSIP_RECORD_PREFIX = b"fact:"

RETRY_S = 1.0

assert len(GOSSIP_RECORD_PREFIX) + NAME_BYTES_MAX <= KEY_BYTES_MAX, (
    "a fact name does not fit into a key"
)


def gossip_record_row(record: GossipRecord) -> PutRow:
    """The row in which a gossip record is stored."""
    return PutRow(Table.META, GOSSIP_RECORD_PREFIX + record.name, encode_gossip_record(record))


class GossipRecordStore(Part):
    """Stores the newest version of each gossip record.

    Attributes:
        on_stored: called with each record when it is on disk.
        rows_stored_with: further rows for the commit of a record.
        has_damaged_gossip_records: `load` has skipped a record.
    """

    def __init__(self, engine: Engine, registry: GossipRecordRegistry) -> None:
        self._engine = engine
        self._registry = registry
        # Names of the gossip records that could not be stored, as an ordered set. They must be
        # retried here, because gossip does not resend a gossip record that is already known in
        # memory.
        self._unsaved_names: dict[bytes, None] = {}
        self._failed = asyncio.Event()
        self.on_stored: list[Callable[[GossipRecord], None]] = []
        self.rows_stored_with: Callable[[GossipRecord], list[PutRow]] = lambda _: []
        self.has_damaged_gossip_records = False

    def jobs(self) -> Mapping[str, Job]:
        return {"facts on disk": self.retry_unsaved_gossip_records}

    def load(self) -> list[GossipRecord]:
        """Load all gossip records. Damaged records are skipped, because gossip delivers them again.

        Raises:
            StorageError: the disk cannot be read.
        """
        gossip_records = []
        for _, encoded in self._engine.scan(
            Table.META, GOSSIP_RECORD_PREFIX, GOSSIP_RECORD_PREFIX + b"\xff", sys.maxsize
        ):
            try:
                gossip_records.append(decode_gossip_record(encoded))
            except CodecError as error:
                self.has_damaged_gossip_records = True
                log.error("stored metadata record does not decode", extra={"reason": str(error)})
        return gossip_records

    def save_in_background(self, name: bytes) -> None:
        """Start to store the newest gossip record with this name.

        If that fails, `retry_unsaved_gossip_records` retries it.
        """

        def ended(error: StorageError | None) -> None:
            if error is not None:
                self._save_later(name, error)

        try:
            self._commit(self._newest(name), ended)
        except Overloaded as error:
            self._save_later(name, error)

    def _save_later(self, name: bytes, error: DynamoError) -> None:
        if not self._unsaved_names:
            log.warning("failed to save metadata record; will retry", extra={"reason": str(error)})
        self._unsaved_names[name] = None
        self._failed.set()

    async def retry_unsaved_gossip_records(self) -> None:
        """Wait until storing a gossip record has failed, pause, and retry all unsaved records."""
        await self._failed.wait()
        await asyncio.sleep(RETRY_S)
        self._failed.clear()
        unsaved = self._unsaved_names
        self._unsaved_names = {}
        for name in unsaved:
            self.save_in_background(name)

    async def save_durably(self, name: bytes) -> None:
        """Store the newest gossip record with this name, and wait until it is on disk.

        Raises:
            StorageError: it could not be stored.
            Overloaded: too many writes wait for the disk.
        """
        await self.write(self._newest(name))

    async def write(self, record: GossipRecord) -> None:
        """Store a record, which need not be in the cluster view yet, and wait until it is on disk.

        Raises:
            StorageError: it could not be stored.
            Overloaded: too many writes wait for the disk.
        """
        await await_commit(lambda on_commit: self._commit(record, on_commit))

    def _newest(self, name: bytes) -> GossipRecord:
        record = self._registry.get(name)
        assert record is not None, "the fact is not learnt"
        return record

    def _commit(self, record: GossipRecord, on_commit: OnCommit) -> None:
        def ended(error: StorageError | None) -> None:
            if error is None:
                for stored in self.on_stored:
                    stored(record)
            on_commit(error)

        self._engine.commit([gossip_record_row(record), *self.rows_stored_with(record)], ended)
