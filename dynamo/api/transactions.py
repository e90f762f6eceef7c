"""Transactions on the objects of consistent buckets, and the admission of all transactions.

An entry becomes the operation that a single request would send, and `node/transactions/`
runs these operations together.

Most failures are lost races, in which an entry's context is *stale*. A version never returns, so no
copy of such a request can succeed any more. It therefore ends without taking that key's lock, and
does not hold up the next winner. The other entries are then only read, to name all that fail.
"""

import dataclasses
import zlib
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from dynamo.api.buckets import BucketService
from dynamo.api.bulk import ObjectPut
from dynamo.api.client_source import ClientSource, current_client
from dynamo.api.conditions import make_replace_operation
from dynamo.api.contexts import context_for_key
from dynamo.api.expiry import expires_at_ms
from dynamo.api.fairness.gate import AdmissionGate
from dynamo.api.fairness.workloads import SEAT_BYTES, AdmissionTicket
from dynamo.api.keys import AT_ONCE_MAX
from dynamo.core.buckets.properties import NO_OPTIONS
from dynamo.core.bulk.transactions import ENTRIES_MAX, Action
from dynamo.core.datatypes.operations import (
    CheckObject,
    ObjectResult,
    ReplaceObject,
    Result,
    unpack_object_result,
)
from dynamo.core.datatypes.versions import pack
from dynamo.core.encoding.codec import encode_value, is_context_of_miss, write_and_expiry_times
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.core.objects.plain_writes import require_plain_writes_allowed
from dynamo.core.objects.transaction_entries import (
    Decision,
    EntryOperations,
    decide_transaction,
    failure_record,
    positions_in,
    prechecks_of,
)
from dynamo.core.retries.attempts import Attempt
from dynamo.core.values import Value, value_bytes
from dynamo.core.versioning.conditions import ALWAYS, ONLY_CREATES, Condition
from dynamo.core.versioning.siblings import Context
from dynamo.errors import BadRequest, DynamoError, OutcomeUnknown, UnknownBucketType
from dynamo.node.node import Node
from dynamo.node.requests.scope import RequestScope
from dynamo.node.transactions.attempt import Operations, Outcomes, Transaction
from dynamo.node.transactions.router import TransactionRouter


class TransactionEntry(NamedTuple):
    """What a transaction does with one key.

    Attributes:
        context: the version that the key must have. If it is that of a read that found nothing, the
            key must be absent. None means the same, except that a delete then has no condition.
        put: the value and its options, for the action `put`.
    """

    key: Key
    action: Action
    context: Context | None = None
    put: ObjectPut | None = None

    def condition(self) -> Condition:
        """The entry's condition. Raises `BadRequest` if its context is from another key."""
        if self.context is None:
            return ALWAYS if self.action == "delete" else ONLY_CREATES
        context = context_for_key(self.key, self.context)
        return (
            ONLY_CREATES if is_context_of_miss(self.context) else Condition(context=dict(context))
        )


class EntryOutcome(NamedTuple):
    """Whether an entry's key had a value before, and the TTL of a value that it has stored."""

    existed: bool
    left_ms: int | None = None


class TransactionOutcome(NamedTuple):
    """The positions of the entries whose conditions failed or, without any, each entry's result."""

    failed: list[int]
    results: list[EntryOutcome]


class TransactionService:
    """Runs transactions on objects."""

    def __init__(self, node: Node, buckets: BucketService, gate: AdmissionGate) -> None:
        self._node = node
        self._properties = buckets.properties
        self._gate = gate

    async def run(
        self, entries: Sequence[TransactionEntry], timeout_s: float, attempt: Attempt | None = None
    ) -> TransactionOutcome:
        """Apply all entries if all their conditions hold, and otherwise none.

        Raises:
            BadRequest: an entry is invalid or too large, or its bucket is not consistent.
            AttemptRejected, IdempotencyKeyReused: as for a single write.
            RequestError: unless the error is `definite`, all writes take effect or none does.
        """
        node = self._node
        operations = self._operations_of(entries, attempt)
        if not operations:
            return TransactionOutcome([], [])
        deadline_s = node.ctx.clock_s() + timeout_s
        stale: set[Key] = set()
        written = [entry.key for entry in entries if entry.action != "check"]
        buckets = {Bucket(*key[:2]) for key in written}
        results: list[ObjectResult] = []
        decision = Decision([], {})

        def require_no_record_lost() -> None:
            if attempt is not None:
                for bucket in buckets:
                    node.coordinator.late_attempts.check(bucket, attempt, has_ledger=True)

        def choose_writes(outcomes: Outcomes) -> Operations:
            nonlocal decision
            require_no_record_lost()
            results[:] = [_object_result(outcomes[key][0]) for key in operations]
            decision = decide_transaction(operations, results)
            return decision.writes

        transaction = Transaction(
            {key: (operation,) for key, operation in operations.items()},
            choose_writes=choose_writes,
            on_changed=stale.add,
            prechecks=prechecks_of(operations),
        )
        require_no_record_lost()
        client = current_client()
        if client is None or client.ticket is None:
            await node.transactions.run(transaction, timeout_s)
        else:
            self._gate.require_room(client.ticket.workload.name, counted=1)
            await run_when_admitted(
                node.transactions, transaction, timeout_s, self._gate, client.ticket, client
            )
        if stale:
            failed = await self._find_failed_entries(operations, stale, deadline_s)
            failed = await self._record_failure(operations, failed, deadline_s)
            require_no_record_lost()
            return TransactionOutcome(failed, [])
        if decision.failed:
            return TransactionOutcome(decision.failed, [])
        return TransactionOutcome([], list(map(self._outcome_of, operations.values(), results)))

    async def _find_failed_entries(
        self, operations: EntryOperations, stale: set[Key], deadline_s: float
    ) -> list[int]:
        """The positions of all entries that fail at one point in time, given some stale ones."""
        node = self._node
        outcomes: Outcomes | None = None
        while outcomes is None and len(stale) < len(operations):
            checks = {
                key: (CheckObject(operation.condition),)
                for key, operation in operations.items()
                if key not in stale
            }
            transaction = Transaction(checks, on_changed=stale.add)
            outcomes = await node.transactions.run(transaction, deadline_s - node.ctx.clock_s())
        failed = {
            key for key, [found] in (outcomes or {}).items() if _object_result(found).mismatch
        }
        return [at for at, key in enumerate(operations) if key in stale or key in failed]

    async def _record_failure(
        self, operations: EntryOperations, failed: list[int], deadline_s: float
    ) -> list[int]:
        """Record the failure of a retryable transaction. Returns the first recorded result."""
        if (record := failure_record(operations, failed)) is None:
            return failed
        key, operation = record
        properties = self._properties(*key[:2])
        quorums = properties.read_quorum(), properties.write_quorum()
        scope = RequestScope(deadline_s - self._node.ctx.clock_s())
        try:
            result = await self._node.object_requests.update(
                key, operation, *quorums, scope, operation.attempt
            )
        except DynamoError as error:
            error.definite = True  # whether or not it was recorded, the transaction has failed
            raise
        if not result.state:  # its context was of a version that had not yet reached a majority
            raise OutcomeUnknown("another attempt of this transaction has taken effect meanwhile")
        return positions_in(result.state)

    def _operations_of(
        self, entries: Sequence[TransactionEntry], attempt: Attempt | None
    ) -> EntryOperations:
        require_entry_count(len(entries))
        operations: dict[Key, ReplaceObject | CheckObject] = {}
        for at, entry in enumerate(entries):
            try:
                if entry.key in operations:
                    raise BadRequest(
                        f"this key is also in keys[{list(operations).index(entry.key)}]; combine"
                        " the two entries, since a put or delete checks its context too"
                    )
                operations[entry.key] = self._operation_of(entry)
            except UnknownBucketType:
                raise
            except BadRequest as error:
                raise BadRequest(f"keys[{at}]: {error}") from None
        if attempt is not None and ReplaceObject in map(type, operations.values()):
            attempt = replace(attempt, fingerprint=_fingerprint_of(entries, attempt))
            for key, operation in operations.items():
                if type(operation) is ReplaceObject:
                    operations[key] = replace(operation, attempt=attempt)
                else:  # an earlier attempt may have succeeded, which only a written key shows
                    operations[key] = replace(operation, refuses_stale=False)
        return operations

    def _operation_of(self, entry: TransactionEntry) -> ReplaceObject | CheckObject:
        node = self._node
        encoded_key = encode_key(entry.key)
        properties = self._properties(*entry.key[:2])
        if not properties.consistent:
            raise BadRequest(
                "a transaction can use only consistent buckets, but this key's bucket is not one;"
                " keep the key in a bucket type that was created with consistent=true"
            )
        if entry.action == "check":
            return CheckObject(entry.condition())
        node.view.regions.check_conditional_writes(encoded_key)
        options = NO_OPTIONS
        value = Value(body=b"", content_type="", modified_at_ms=node.wall_ms(), deleted=True)
        if entry.put is not None:
            options = entry.put.own_options(options)
            require_plain_writes_allowed(entry.key.bucket_type, properties, options)
            value = entry.put.value
            if (size_bytes := value_bytes(value)) > (bytes_max := node.config.object_bytes_max):
                raise BadRequest(
                    f"object size must be at most {bytes_max} bytes, got {size_bytes}; store less"
                    " in this key, or raise the setting object_bytes_max"
                )
            if (at_ms := expires_at_ms(node, properties, options)) is not None:
                value = dataclasses.replace(value, expires_at_ms=at_ms)
        value = node.time.with_corrected_time(value)
        encoded = encode_value(value, compress=properties.compression, policy=properties.conflicts)
        condition = entry.condition()
        keep = None if condition is ONLY_CREATES else options.keep
        read = properties.read_quorum()
        return make_replace_operation(
            encoded, condition.context, condition, properties, read, keep=keep
        )

    def _outcome_of(
        self, operation: ReplaceObject | CheckObject, result: ObjectResult
    ) -> EntryOutcome:
        at_ms = result.expires_at_ms
        if type(operation) is ReplaceObject and operation.keep is None and not result.is_replay:
            _, at_ms = write_and_expiry_times(operation.value)
        left_ms = None if at_ms is None else max(at_ms - self._node.cluster_ms(), 0)
        return EntryOutcome(result.existed, left_ms)


def require_entry_count(count: int) -> None:
    """Raise `BadRequest` if a transaction on objects has too many entries."""
    if count > ENTRIES_MAX:
        raise BadRequest(
            f"a transaction can contain at most {ENTRIES_MAX} keys, got {count}; split it into"
            " several transactions, or keep data that changes together in one value"
        )


def _object_result(outcome: object) -> ObjectResult:
    assert type(outcome) is Result, "objects are read by updates"
    return unpack_object_result(outcome.packed)


def _fingerprint_of(entries: Sequence[TransactionEntry], attempt: Attempt) -> int:
    """A checksum of the whole request, which is the same for each of its attempts."""
    parts: list[object] = []
    for entry in entries:
        condition = entry.condition()
        parts += [entry.key, entry.action, condition]
        if (put := entry.put) is not None:
            parts.append(
                attempt.with_fingerprint(put.value, ALWAYS, put.ttl_s, put.keep).fingerprint
            )
    return zlib.crc32(pack(parts))


async def run_when_admitted(
    router: TransactionRouter,
    transaction: Transaction,
    timeout_s: float,
    gate: AdmissionGate,
    ticket: AdmissionTicket,
    client: ClientSource | None,
) -> Outcomes | None:
    """Run a transaction. With a `client`, it first waits for seats, and fails if the client leaves.

    It is not slowed down afterwards, since it then holds locks.
    """
    scheduler = gate.scheduler
    key_count = len(transaction.operations)

    def require_wanted() -> None:
        wait = client.wait if client and ticket.is_write else None
        if wait is not None and (error := wait.late_write_error()):
            raise error
        transaction.require_wanted()

    if client is not None:
        if not ticket.seats:
            ticket.seats = min(key_count, AT_ONCE_MAX) + ticket.size_bytes // SEAT_BYTES
            scheduler.request_seats(ticket)
        if not ticket.may_start:
            timeout_s -= await gate.wait_for_seats(ticket, client, timeout_s)
    scheduler.set_weight(ticket, min(key_count, AT_ONCE_MAX))
    outcomes = await router.run(replace(transaction, require_wanted=require_wanted), timeout_s)
    scheduler.set_weight(ticket, 1, finished_keys=key_count - 1)
    return outcomes
