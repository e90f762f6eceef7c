"""Whether a cluster has already had the keys of a dump, so that a missing key may be a deleted one.

    the dump was made by                                    the cluster has had
    this cluster, even before a flush                       every key
    a cluster with the name of one of the linked regions    every key of a shared bucket
    another cluster, and was restored here to its end       every key
    that cluster, later than a dump that was restored       the keys written before that dump
    any other cluster                                       none

A cluster is identified by its name and founding time, so one that is rebuilt from empty disks is
another cluster. It records a restore only when that has ended, so an interrupted one can be
repeated. The record is a gossip record for each origin and selection, whose version is the time of
the newest dump.
"""

import hashlib
from collections.abc import Callable
from typing import Final

from dynamo.core.cluster.gossip_records import BACKUP, GossipRecord
from dynamo.core.expiry.expiry_times import NEVER_MS
from dynamo.core.ids import Bucket
from dynamo.features.dumps.rules.contents import DumpOrigin, KeySelection, encode

_NAME_START: Final = BACKUP + b"restored/"
_INSTANT_BYTES: Final = 8


def completed_restore_gossip_record(
    origin: DumpOrigin, selection: KeySelection, dumped_ms: int
) -> GossipRecord:
    """The record that all selected keys of a dump, which began at `dumped_ms`, were restored."""
    return GossipRecord(
        _gossip_record_name(origin, selection), dumped_ms.to_bytes(_INSTANT_BYTES), b""
    )


def restored_until_ms(
    get_gossip_record: Callable[[bytes], GossipRecord | None],
    origin: DumpOrigin,
    dumped_ms: int,
    bucket: Bucket,
) -> int:
    """The latest write time of the dump's keys in `bucket` that earlier restores have covered.

    Returns `NEVER_MS` if they have covered the whole dump, and -1 if there was none.
    """
    selections = KeySelection(), KeySelection(bucket.bucket_type), KeySelection(*bucket)
    gossip_records = filter(
        None,
        (get_gossip_record(_gossip_record_name(origin, selection)) for selection in selections),
    )
    newest_ms = max(
        (int.from_bytes(record.version[:_INSTANT_BYTES]) for record in gossip_records), default=-1
    )
    return NEVER_MS if newest_ms >= dumped_ms else newest_ms


def _gossip_record_name(origin: DumpOrigin, selection: KeySelection) -> bytes:
    names = (origin.name, origin.born_ms, selection.encoded_key_prefix())
    return _NAME_START + hashlib.blake2b(encode(names), digest_size=16).digest()
