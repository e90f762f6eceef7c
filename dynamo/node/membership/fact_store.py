"""Stores the gossiped facts on a node's disk, so that it knows its cluster after a restart."""

import asyncio
import logging
import sys
from collections.abc import Callable, Mapping

from dynamo.core.cluster.facts import NAME_BYTES_MAX, Fact, FactRegistry, decode_fact, encode_fact
from dynamo.errors import CodecError, DynamoError, Overloaded, StorageError
from dynamo.node.calls import await_commit
from dynamo.node.part import Job, Part
from dynamo.storage.engine import KEY_BYTES_MAX, Engine, OnCommit, PutRow
from dynamo.storage.tables import Table

log = logging.getLogger(__name__)

FACT_PREFIX = b"fact:"

RETRY_S = 1.0

assert len(FACT_PREFIX) + NAME_BYTES_MAX <= KEY_BYTES_MAX, "a fact name does not fit into a key"


def fact_row(fact: Fact) -> PutRow:
    """The row in which a fact is stored."""
    return PutRow(Table.META, FACT_PREFIX + fact.name, encode_fact(fact))


class FactStore(Part):
    """Stores the newest version of each gossiped fact.

    Attributes:
        on_stored: called with each fact when it is on disk.
        rows_stored_with: further rows for the commit of a fact.
        has_damaged_facts: `load` has skipped a fact.
    """

    def __init__(self, engine: Engine, registry: FactRegistry) -> None:
        self._engine = engine
        self._registry = registry
        # Names of the facts that could not be stored, as an ordered set. They must be retried here,
        # because gossip does not resend a fact that is already known in memory.
        self._unsaved_names: dict[bytes, None] = {}
        self._failed = asyncio.Event()
        self.on_stored: list[Callable[[Fact], None]] = []
        self.rows_stored_with: Callable[[Fact], list[PutRow]] = lambda _: []
        self.has_damaged_facts = False

    def jobs(self) -> Mapping[str, Job]:
        return {"facts on disk": self.retry_unsaved_facts}

    def load(self) -> list[Fact]:
        """Load all facts. Damaged facts are skipped, because gossip delivers them again.

        Raises:
            StorageError: the disk cannot be read.
        """
        facts = []
        for _, encoded in self._engine.scan(
            Table.META, FACT_PREFIX, FACT_PREFIX + b"\xff", sys.maxsize
        ):
            try:
                facts.append(decode_fact(encoded))
            except CodecError as error:
                self.has_damaged_facts = True
                log.error("stored metadata record does not decode", extra={"reason": str(error)})
        return facts

    def save_in_background(self, name: bytes) -> None:
        """Start to store the newest fact with this name.

        If that fails, `retry_unsaved_facts` retries it.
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

    async def retry_unsaved_facts(self) -> None:
        """Wait until storing a fact has failed, pause, and retry all unsaved facts."""
        await self._failed.wait()
        await asyncio.sleep(RETRY_S)
        self._failed.clear()
        unsaved = self._unsaved_names
        self._unsaved_names = {}
        for name in unsaved:
            self.save_in_background(name)

    async def save_durably(self, name: bytes) -> None:
        """Store the newest fact with this name, and wait until it is on disk.

        Raises:
            StorageError: it could not be stored.
            Overloaded: too many writes wait for the disk.
        """
        await self.write(self._newest(name))

    async def write(self, fact: Fact) -> None:
        """Store a fact, which need not be in the cluster view yet, and wait until it is on disk.

        Raises:
            StorageError: it could not be stored.
            Overloaded: too many writes wait for the disk.
        """
        await await_commit(lambda on_commit: self._commit(fact, on_commit))

    def _newest(self, name: bytes) -> Fact:
        fact = self._registry.get(name)
        assert fact is not None, "the fact is not learnt"
        return fact

    def _commit(self, fact: Fact, on_commit: OnCommit) -> None:
        def ended(error: StorageError | None) -> None:
            if error is None:
                for stored in self.on_stored:
                    stored(fact)
            on_commit(error)

        self._engine.commit([fact_row(fact), *self.rows_stored_with(fact)], ended)
