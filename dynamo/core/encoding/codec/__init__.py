"""The encodings of siblings, clocks, contexts and values, on disk and between nodes.

Encoded siblings begin with their clock, so replicas can be compared by clock bytes alone, and a
clock can be read without the values (Dynamo §4.4, §4.7):

    siblings   u32 length of the clock | clock | per live value: u32 length, value
    clock      per actor, sorted: actor (8 bytes) | counter (u64) | live values (u32)
    context    version (1 byte) | per actor, sorted: actor (8 bytes) | counter (u64) | CRC-32
               version 1 names all actors, version 2 only the actors of live values (`ShortContext`)
               version 3: a hash of the key (8 bytes), then version 1 or 2
               version 4: like version 3, from a read that found the key deleted or expired
    value      u32 length of the head (its header) | head (msgpack) | state of a data type | body
    head       content type, encoding, metadata, links, indexes, time, deleted; a value that expires
               or has a state has its expiry time and the state's length before `deleted`
               `deleted` is nil in a live value with a compressed body (`compression.py`)
               the width of the content type's length records the conflict policy of the write:
               str 32 for siblings, str 16 for the latest value, the shortest form for none. These
               are the same text to every msgpack decoder
               a retryable write has its alias directly before `deleted`:
               C4 09 | actor (8 bytes) | attempt number (u8)
               a provenance stands before that: yields to overwrites (C2 or C3) | C4 10, term |
               C4 10, origin of the expiry | CF, time of the last touch. An absent dot is all zeros
    order      stands in the place of that state in an object of a consistent bucket:
               C4 24 | stamp (36 bytes) | C1 | version: actor (8 bytes), counter (u64)
               a ledger may follow (`core/retries/ledger.py`)

Numbers are big-endian. Values stand in the order of the clock, newest first for each actor. The
empty state is b"", and so is its clock.

Equal states have equal bytes: the fixed layout has exactly one form for each clock, and decoders
refuse every other form. It is as fast as msgpack, which would save 5 of 20 bytes per entry.

Only an encoded value can be compressed: a `Value` always has the body that its client wrote.

Decoders accept any input and raise only CodecError. They use at most a small multiple of the input
size, plus a fixed amount, of memory.
"""

from dynamo.core.encoding.codec.contexts import (
    CONTEXT_ACTORS_MAX,
    CONTEXT_COUNTER_MAX,
    KEY_HASH_BYTES,
    BoundContext,
    CounterContext,
    bind_context_to_key,
    decode_context,
    encode_context,
    encoded_context_of,
    is_context_of_miss,
    mark_as_counter,
    mark_as_miss,
)
from dynamo.core.encoding.codec.heads import alias_of
from dynamo.core.encoding.codec.inspection import (
    UNDECIDED,
    index_entries,
    latest_stored_expiry_ms,
    plain_kind_of,
    single_value_death_ms,
    single_value_header,
)
from dynamo.core.encoding.codec.provenance import (
    NO_PROVENANCE,
    Provenance,
    provenance_of,
    with_provenance,
)
from dynamo.core.encoding.codec.siblings import (
    STATE_ENTRIES_MAX,
    VIEWED_BYTES_MIN,
    clock_of,
    context_of_clocks,
    count_actors_and_values,
    decode_clock,
    decode_siblings,
    encode_siblings,
    has_one_sibling,
    highest_counter,
    split_single_value,
    supersedes,
    with_value_of_new_actor,
)
from dynamo.core.encoding.codec.stamps import (
    LOCK_START,
    SHORT_LOCK_BYTES_MAX,
    STAMPED,
    are_all_stamped,
    consistent_version_of,
    frame_lock,
    ledger_of,
    lock_of,
    lock_span,
    may_have_lock,
    stamp_of,
    stamps_in,
    with_stamp_and_version,
    without_lock,
    without_stamp,
)
from dynamo.core.encoding.codec.values import (
    decode_value,
    encode_value,
    has_compressed_body,
    has_expiry_or_datatype,
    is_tombstone,
    policy_of,
    siblings_bytes,
    split_header_and_body,
    stored_content_bytes,
    uncompressed_bytes,
    with_attributes,
    with_policy,
    with_write_and_expiry_times,
    without_alias,
    without_body,
    write_and_expiry_times,
)

__all__ = [
    "CONTEXT_ACTORS_MAX",
    "CONTEXT_COUNTER_MAX",
    "KEY_HASH_BYTES",
    "LOCK_START",
    "NO_PROVENANCE",
    "SHORT_LOCK_BYTES_MAX",
    "STAMPED",
    "STATE_ENTRIES_MAX",
    "UNDECIDED",
    "VIEWED_BYTES_MIN",
    "BoundContext",
    "CounterContext",
    "Provenance",
    "alias_of",
    "are_all_stamped",
    "bind_context_to_key",
    "clock_of",
    "consistent_version_of",
    "context_of_clocks",
    "count_actors_and_values",
    "decode_clock",
    "decode_context",
    "decode_siblings",
    "decode_value",
    "encode_context",
    "encode_siblings",
    "encode_value",
    "encoded_context_of",
    "frame_lock",
    "has_compressed_body",
    "has_expiry_or_datatype",
    "has_one_sibling",
    "highest_counter",
    "index_entries",
    "is_context_of_miss",
    "is_tombstone",
    "latest_stored_expiry_ms",
    "ledger_of",
    "lock_of",
    "lock_span",
    "mark_as_counter",
    "mark_as_miss",
    "may_have_lock",
    "plain_kind_of",
    "policy_of",
    "provenance_of",
    "siblings_bytes",
    "single_value_death_ms",
    "single_value_header",
    "split_header_and_body",
    "split_single_value",
    "stamp_of",
    "stamps_in",
    "stored_content_bytes",
    "supersedes",
    "uncompressed_bytes",
    "with_attributes",
    "with_policy",
    "with_provenance",
    "with_stamp_and_version",
    "with_value_of_new_actor",
    "with_write_and_expiry_times",
    "without_alias",
    "without_body",
    "without_lock",
    "without_stamp",
    "write_and_expiry_times",
]
