"""The start-up step that takes the data of any older release directly to `LEVEL_MIN`.

    read       the stored gossip records, without writing to the data directory
    check      no running member is too old, the settings contain no dormant property, and the
               operator has accepted the changes of behaviour with `allow_conversion`
    lock       write the new format number, so that no older release opens partly converted data
    convert    move the old hints, then store the cleared properties and the level in one commit

The level is stored last, and the step runs for as long as the stored level is too low. It can
therefore be interrupted at any point. The format number alone proves nothing, because an
interrupted upgrade leaves it ahead of the level.

A bucket property is *dormant* if it was stored, without any effect, before the release that gave it
a meaning. It must not begin to delete data now.

A member that is down during the check is rejected when it returns (`rpc/handshake.py`). Work that
needs peers or long scans, such as building indexes or dropping the values that old deletes hide
(`node/tombstones/hidden_values.py`), is left to the node.
"""

import asyncio
import logging
import math
import random
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import lmdb

from dynamo.core.buckets.bucket_changes import (
    PropertyValue,
    bucket_of_gossip_record_name,
    decode_changes,
    encode_changes,
)
from dynamo.core.buckets.bucket_types import decode_type, encode_type
from dynamo.core.buckets.dormant_properties import dormant_property_names
from dynamo.core.buckets.eviction import EvictionPolicy, eviction_of
from dynamo.core.cluster import levels, placement
from dynamo.core.cluster.gossip_record_json import to_json_text
from dynamo.core.cluster.gossip_records import (
    MEMBER,
    PROPERTIES,
    TYPE,
    GossipRecord,
    RecordRevision,
    decode_gossip_record,
    decode_revision,
)
from dynamo.core.cluster.levels import LEVEL_MAX, LEVEL_MIN, STOP_ALL_NODES, ReleaseInfo
from dynamo.core.cluster.lineage import OF_FORMAT_2, START_BYTES, Lineage
from dynamo.core.cluster.membership import MemberRecord, MemberState, decode_member
from dynamo.core.cluster.peer_admission import MembershipStatement
from dynamo.core.cluster.ring import Ring
from dynamo.core.expiry.ttl import lifetime_of
from dynamo.core.ids import Address, NodeId, is_node_id
from dynamo.errors import (
    CodecError,
    Corrupted,
    DynamoError,
    HandshakeRefused,
    StartupError,
    StorageError,
)
from dynamo.node.calls import await_commit
from dynamo.node.membership.gossip_record_store import GOSSIP_RECORD_PREFIX, gossip_record_row
from dynamo.node.tombstones.hidden_values import POLICIES_RECORDED_LEVEL, SWEEP_REQUEST
from dynamo.rpc.caller import PeersLimits
from dynamo.rpc.handshake import (
    ANY_SEED,
    HANDSHAKE_S_MAX,
    ClusterHandshakeParty,
    PeerTooOld,
    listener_named_in,
)
from dynamo.rpc.instances import PeerProcessRegistry
from dynamo.rpc.messages.membership import GossipExchange
from dynamo.rpc.peers import Peers
from dynamo.rpc.wire import Wire
from dynamo.settings.advice import is_conversion_allowed, refusal_to_convert
from dynamo.settings.schema import ClusterConfig, NodeConfig
from dynamo.storage.disk import reserve
from dynamo.storage.disk.directory import FORMAT_VERSION, DataDirectory
from dynamo.storage.disk.lmdb_check import (
    DAMAGE_ERRORS,
    DATA_FILE,
    REMEDY,
    describe_damage,
    mark_in_use,
    mark_unused,
    open_without_lock,
)
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.disk.lmdb_files import preallocate_lock_file
from dynamo.storage.disk.lmdb_space import choose_map_size_bytes
from dynamo.storage.disk.lmdb_store import read_checkpoint_position
from dynamo.storage.disk.log.log_files import read_log
from dynamo.storage.engine import PutRow
from dynamo.storage.hints.hint_format import hint_storage_key, target_prefix, unseal_order_row
from dynamo.storage.records import seal, storage_key_of, unseal
from dynamo.storage.tables import Table
from dynamo.version import VERSION

log = logging.getLogger(__name__)

MEMBER_WAIT_S: Final = 5.0
"""How long a member may take to answer before it counts as down."""

SEEDS_ASKED_MAX: Final = 4
"""How many seeds an empty node asks, so that the start of a large new cluster stays cheap."""

OLD_HINTS_TABLE: Final = b"hints"

HINT_BATCH_BYTES: Final = 2**17
"""A transaction ends once its hints have this size together. LMDB reuses the freed pages two
transactions later, so this much fits into the disk space that is reserved for a start
(`reserve.py`)."""

_FORMAT_WITHOUT_LINEAGE: Final = 2


async def convert_old_data(
    cluster: ClusterConfig, config: NodeConfig, directory: DataDirectory, wire: Wire
) -> None:
    """Take a data directory to `LEVEL_MIN`, unless it is there. Call it before opening the store.

    Raises:
        StartupError: a check has failed, and nothing has changed. Or the store is damaged, or the
            disk is full or has failed.
    """
    with _explain_disk_errors(directory, f"open the store in {directory.engine_path}"):
        old = _read_old_data(directory)
    if old is None:
        return
    unchanged = f"{directory.path} holds data of an older release, and was left unchanged"
    check = _MemberCheck(cluster, config, wire, directory.lineage.read(), old.born_ms)
    refusals = await check.ask(_addresses_to_ask(config, old.members), MEMBER_WAIT_S)
    if refusals:
        raise StartupError(f"{unchanged}: {_describe_refusals(refusals)}")
    # If an upgraded member runs with the same settings, they are in effect already.
    dormant = [] if check.has_met_upgraded_member else _dormant_settings(cluster, old.level)
    if dormant:
        raise StartupError(
            f"{unchanged}: these settings may have had no effect at feature level {old.level}, but"
            f" would delete data now: {', '.join(dormant)}. Remove them from [cluster] on every"
            " node, then start the nodes. To enable them afterwards, run `dynamo bucket-type"
            " update`"
        )
    # The startup checks see only the format, which an interrupted upgrade may have raised.
    if not (is_conversion_allowed(config, old.level) or check.has_met_upgraded_member):
        raise StartupError(refusal_to_convert(cluster, config, old.level))
    log.info(
        "converting the data of an older release",
        extra={"format": directory.format, "cluster_level": old.level, "to_level": LEVEL_MIN},
    )
    with _explain_disk_errors(directory, f"convert {directory.path} to format {FORMAT_VERSION}"):
        reserve.delete_reserve_file(directory.engine_path)
        if directory.format == _FORMAT_WITHOUT_LINEAGE and directory.lineage.read() is None:
            directory.lineage.write(OF_FORMAT_2)
        if directory.format < FORMAT_VERSION:
            directory.raise_level(LEVEL_MIN)
        moves = move_hints(
            directory.engine_path, cluster.partitions, map_bytes_max=config.map_bytes_max
        )
        if moved := sum(moves):
            log.info("hints migrated to the new storage layout", extra={"hints": moved})
        gossip_records = clear_dormant_properties(old.gossip_records, old.level)
        gossip_records.append(levels.level_gossip_record(max(old.level, LEVEL_MIN)))
        rows = list(map(gossip_record_row, gossip_records))
        if old.level < POLICIES_RECORDED_LEVEL:
            rows.append(SWEEP_REQUEST)
        await _store_rows(cluster, config, directory.engine_path, rows)


async def require_current_seeds(cluster: ClusterConfig, config: NodeConfig, wire: Wire) -> None:
    """Check that a node without a data directory is not about to join a cluster that is too old.

    Raises:
        StartupError: a seed is too old.
    """
    check = _MemberCheck(cluster, config, wire, None, None)
    refusals = await check.ask(_addresses_to_ask(config, [])[:SEEDS_ASKED_MAX], HANDSHAKE_S_MAX)
    # The node deals with all other refusals when it joins.
    if too_old := [refusal for refusal in refusals if isinstance(refusal, PeerTooOld)]:
        raise StartupError(f"{config.node_id} cannot join the cluster: {too_old[0]}")


@contextmanager
def _explain_disk_errors(directory: DataDirectory, action: str) -> Iterator[None]:
    try:
        yield
    except lmdb.MapFullError as error:
        raise StartupError(
            f"cannot {action}: the store needs more than [node] map_bytes_max; increase that"
            " setting"
        ) from error
    except Corrupted as error:
        raise StartupError(f"{error}; {REMEDY}") from error
    except DAMAGE_ERRORS as error:
        raise StartupError(describe_damage(directory.engine_path, error)) from error
    except (lmdb.Error, OSError, StorageError) as error:
        raise StartupError(
            f"cannot {action}: {error}; check the disk, its free space and the file permissions"
        ) from error


# -- the stored gossip records ---------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class _OldData:
    """What a directory of an older release says about its cluster.

    Attributes:
        level: the feature level at which the cluster ran.
        born_ms: the founding time that identifies the cluster; None if the node has not joined one.
    """

    level: int
    born_ms: int | None
    members: list[MemberRecord]
    gossip_records: list[GossipRecord]


def _read_old_data(directory: DataDirectory) -> _OldData | None:
    """Read a directory's gossip records without writing to it; None if it needs no conversion."""
    is_format_current = directory.format >= FORMAT_VERSION
    level_key = GOSSIP_RECORD_PREFIX + levels.NAME
    # A stored level never falls, so this spares almost every start the reading of the log.
    checkpointed = _read_rows(directory.engine_path, level_key, with_log=False)
    if is_format_current and _level_in(checkpointed.get(level_key)) >= LEVEL_MIN:
        return None
    rows = _read_rows(directory.engine_path, GOSSIP_RECORD_PREFIX, with_log=True)
    gossip_records = []
    members = []
    born_ms = None
    for encoded in rows.values():
        with suppress(CodecError):  # the node reports such a gossip record, and ignores it
            gossip_record = decode_gossip_record(encoded)
            gossip_records.append(gossip_record)
            if gossip_record.name[:1] == MEMBER:
                members.append(decode_member(gossip_record))
            elif gossip_record.name == placement.NAME:
                born_ms = placement.decode_placement(gossip_record).born_ms
    if born_ms is None and any(member.tokens for member in members):
        born_ms = 0  # as in the placement that `core/cluster/token_ring.py` derives
    if level_key in rows:
        level = _level_in(rows[level_key]) or directory.level  # the row may be damaged
    else:
        level = LEVEL_MIN if born_ms is None else 1  # level 1 has no gossip record
    if is_format_current and level >= LEVEL_MIN:
        return None
    return _OldData(level, born_ms, members, gossip_records)


def _level_in(encoded: bytes | None) -> int:
    """The level in an encoded gossip record; 0 if there is none."""
    try:
        return levels.decode_level(decode_gossip_record(encoded or b""))
    except CodecError:
        return 0


def _read_rows(store: Path, prefix: bytes, *, with_log: bool) -> dict[bytes, bytes]:
    """The metadata rows whose keys begin with `prefix`. Opening the engine would write files."""
    rows: dict[bytes, bytes] = {}
    data = store / DATA_FILE
    if not data.exists() or not data.stat().st_size:  # the engine creates or refuses such a store
        return rows
    with open_without_lock(store) as env:
        position = read_checkpoint_position(env)
        with suppress(lmdb.NotFoundError):  # the first start ended before it created the tables
            table = env.open_db(Table.META.value.encode(), create=False)
            with env.begin(table) as reading, reading.cursor() as cursor:
                is_there = cursor.set_range(prefix)
                while is_there and cursor.key().startswith(prefix):
                    rows[cursor.key()] = cursor.value()
                    is_there = cursor.next()
    if with_log and position.has_log:
        batches = (batch for file in read_log(store, position) for batch in file.frames.batches)
        for batch in batches:
            for row in batch:  # gossip records are replaced, but never deleted
                if (
                    isinstance(row, PutRow)
                    and row.table is Table.META
                    and row.key.startswith(prefix)
                ):
                    rows[row.key] = row.value
    return rows


async def _store_rows(
    cluster: ClusterConfig, config: NodeConfig, store: Path, rows: list[PutRow]
) -> None:
    """Store rows in one commit, which is on the disk when this returns."""
    engine = LmdbEngine(store, map_bytes_max=config.map_bytes_max, partitions=cluster.partitions)
    try:
        await await_commit(lambda on_commit: engine.commit(rows, on_commit))
    finally:
        await engine.close()


# -- running members -----------------------------------------------------------------------------


def _addresses_to_ask(
    config: NodeConfig, members: Iterable[MemberRecord]
) -> list[tuple[NodeId, Address]]:
    """Every address at which another member or a seed may be listening."""
    known = [(seed.node_id or ANY_SEED, seed.address) for seed in config.seeds]
    known += [
        (member.node_id, member.rpc)
        for member in members
        if member.state is not MemberState.REMOVED
    ]
    dialled = ((node, config.peer_addresses.get(node, address)) for node, address in known)
    return [(node, address) for node, address in dict.fromkeys(dialled) if node != config.node_id]


def _describe_refusals(refusals: list[HandshakeRefused]) -> str:
    for refusal in refusals:
        if isinstance(refusal, PeerTooOld):
            return str(refusal)
    return f"{refusals[0]}. If other nodes still run an older release, {STOP_ALL_NODES}"


class _MemberCheck:
    """Asks the running members for their feature level, in a way that changes no node.

    It is also the `HandshakeGate` of its own connections. The node does not listen meanwhile, so
    nodes that run this check at the same time find each other down.

    Attributes:
        has_met_upgraded_member: a member at `LEVEL_MIN` or above has accepted this node's settings.
    """

    def __init__(
        self,
        cluster: ClusterConfig,
        config: NodeConfig,
        wire: Wire,
        lineage: Lineage | None,
        born_ms: int | None,
    ) -> None:
        self.has_met_upgraded_member = False
        self._wire = wire
        self._rng = random.Random()
        # Any epoch marks the sender as a member, which the nodes of other clusters merely ignore.
        self._statement = MembershipStatement()
        if born_ms is not None:
            self._statement = MembershipStatement(born_ms=born_ms, level=LEVEL_MIN, epoch=1)
        # Appear as the previous process, which a peer may still believe to be running.
        lineage = lineage or OF_FORMAT_2
        if not lineage.starts:
            lineage = lineage.with_new_process_start(self._rng.randbytes(START_BYTES))
        self._identity = ClusterHandshakeParty(
            node_id=config.node_id,
            cluster=cluster.name,
            cluster_fingerprint=cluster.fingerprint(),
            lineage=lineage,
            address=str(config.advertised_rpc),
            record_of=lambda _node: None,
            gate=self,
            program=lambda: ReleaseInfo(VERSION, LEVEL_MAX, LEVEL_MIN),
        )

    def membership_statement(self, peer: NodeId) -> MembershipStatement:
        return self._statement

    def why_unverified(
        self, peer: NodeId, theirs: MembershipStatement, address: str, *, is_answer: bool
    ) -> str:
        return ""

    def why_refused(self, peer: NodeId, theirs: MembershipStatement, *, is_answer: bool) -> str:
        return ""

    async def ask(
        self, addresses: Iterable[tuple[NodeId, Address]], timeout_s: float
    ) -> list[HandshakeRefused]:
        """The refusals of running members that are too old, or that conceal their level."""
        outcomes = await asyncio.gather(
            *(self._ask_one(node, address, timeout_s) for node, address in addresses)
        )
        return [refusal for refusal in outcomes if refusal is not None]

    async def _ask_one(
        self, node: NodeId, address: Address, timeout_s: float
    ) -> HandshakeRefused | None:
        try:
            await self._require_level(node, address, timeout_s)
        except HandshakeRefused as refusal:
            if refusal.incompatible or refusal.name_taken_at:
                return refusal
            named = listener_named_in(str(refusal)) if node == ANY_SEED else None
            if named is not None and named not in (ANY_SEED, self._identity.node_id):
                return await self._ask_one(named, address, timeout_s)
        except DynamoError as error:
            log.debug("member is down", extra={"peer": node, "reason": str(error)})
        return None

    async def _require_level(self, node: NodeId, address: Address, timeout_s: float) -> None:
        instances = PeerProcessRegistry(silence_s=math.inf)
        peers = Peers(
            self._wire,
            self._identity,
            instances,
            resolve=lambda _node: None,
            rng=self._rng,
            limits=PeersLimits(dial_timeout_s=timeout_s),
        )
        try:
            peers.add_connection(await peers.connect_to(node, address))
            statements = [process.statement for process in instances.processes()]
            if all(theirs is None or theirs.born_ms is None for theirs in statements):
                return  # the node is empty
            # The handshake shows only the peer's format, which an interrupted upgrade has raised.
            reply = await peers.call(node, GossipExchange([], [levels.NAME]), timeout_s)
        finally:
            await peers.close()
        level = max([1, *map(_level_in, reply.gossip_records)])
        if level < LEVEL_MIN:
            raise PeerTooOld(node, level)
        self.has_met_upgraded_member = True


# -- dormant properties --------------------------------------------------------------------------


def _dormant_properties(properties: Mapping[str, object], level: int) -> dict[str, object]:
    """The properties that were dormant at `level`, each with the value that disables it."""
    disabling: dict[str, object] = {}
    lifetime = lifetime_of(properties)
    if lifetime.ttl_s:
        disabling["ttl_s"] = 0
    if lifetime.jitter:
        disabling["ttl_jitter"] = 0
    if eviction_of(properties) is not EvictionPolicy.NONE:
        disabling["eviction"] = EvictionPolicy.NONE.value
    dormant = dormant_property_names(level)
    return {name: value for name, value in disabling.items() if name in dormant}


def _dormant_settings(cluster: ClusterConfig, level: int) -> list[str]:
    """The dormant properties in the settings, such as "bucket_defaults.ttl_s"."""
    tables = {
        "bucket_defaults": cluster.bucket_defaults,
        "type_defaults": cluster.type_defaults,
        **{f"bucket_types.{name}": given for name, given in cluster.bucket_types.items()},
    }
    return [
        f"{table}.{name}"
        for table, given in tables.items()
        for name in _dormant_properties(given, level)
    ]


def clear_dormant_properties(
    gossip_records: Iterable[GossipRecord], level: int
) -> list[GossipRecord]:
    """New versions of the gossip records that contain properties that were dormant at `level`.

    The result depends only on the old record, so it is the same on every node. It replaces the old
    version but no later change, which matters if a node is converted long after the others.
    """
    cleared = []
    for gossip_record in gossip_records:
        with suppress(CodecError):  # the node ignores such a gossip record too
            if gossip_record.name[:1] == PROPERTIES:
                cleared += _clear_bucket(gossip_record, level)
            elif gossip_record.name[:1] == TYPE:
                cleared += _clear_type(gossip_record, level)
    return cleared


def _clear_bucket(gossip_record: GossipRecord, level: int) -> list[GossipRecord]:
    changes = decode_changes(gossip_record)
    dormant = _dormant_properties(changes.properties(), level)
    if not dormant:
        return []
    settings = dict(changes.settings)
    for name, value in dormant.items():
        revision = _successor(settings[to_json_text(name)].revision)
        settings[to_json_text(name)] = PropertyValue(revision, to_json_text(value))
    bucket = bucket_of_gossip_record_name(gossip_record.name)
    _warn_of_clearing(bucket.bucket_type, bucket.bucket, changes.properties(), dormant)
    return [encode_changes(bucket, replace(changes, settings=settings))]


def _clear_type(gossip_record: GossipRecord, level: int) -> list[GossipRecord]:
    created = decode_type(gossip_record)
    dormant = _dormant_properties(created.given, level)
    if not dormant:
        return []
    _warn_of_clearing(created.name, b"", created.given, dormant)
    given = {name: value for name, value in created.given.items() if name not in dormant}
    cleared = encode_type(replace(created, given=given), created.claimant, None)
    # The first byte of the version says whether the type is active.
    version = (
        gossip_record.version[:1] + _successor(decode_revision(gossip_record.version[1:])).encode()
    )
    return [cleared._replace(version=version)]


def _successor(revision: RecordRevision) -> RecordRevision:
    """A revision that sorts just after `revision`, and before that of any later change."""
    by = f"{revision.by}-"
    if not is_node_id(by):  # the ID has the maximum length already
        by = "z" * len(revision.by)
    return RecordRevision(revision.number, NodeId(by))


def _warn_of_clearing(
    bucket_type: bytes, bucket: bytes, properties: Mapping[str, object], names: Iterable[str]
) -> None:
    log.warning(
        "clearing bucket properties that would begin to delete data; set them again if you want"
        " that",
        extra={
            "bucket_type": bucket_type.decode("utf-8", "backslashreplace"),
            "bucket": bucket.decode("utf-8", "backslashreplace"),
            "properties": " ".join(f"{name}={properties[name]}" for name in names),
        },
    )


# -- the hints of formats 2 and 3 ----------------------------------------------------------------


def move_hints(store: Path, partitions: int, *, map_bytes_max: int) -> Iterator[int]:
    """Move the hints of formats 2 and 3. After each transaction, yields how many it moved.

    They were stored by target alone, and are now stored by target and partition, in a new table.
    Whenever this is interrupted, each hint is in exactly one of the two tables.

    Args:
        store: the directory of the store; no process has it open.
        partitions: the cluster's number of partitions.
        map_bytes_max: the most that the store may hold.

    Raises:
        lmdb.Error, OSError: the disk has no free space, or failed.
    """
    data = store / DATA_FILE
    if not data.exists() or not data.stat().st_size:  # the engine creates or refuses such a store
        return
    mark_in_use(store)
    try:
        preallocate_lock_file(store)
        map_size = choose_map_size_bytes(store, map_bytes_max)
        with lmdb.open(str(store), map_size=map_size, max_dbs=len(Table) + 1) as env:
            try:
                move = _HintMigration(env, Ring(partitions).partition_of)
            except lmdb.NotFoundError:  # the old table is gone: an earlier start moved all
                return
            while moved := move.move_some():
                yield moved
            move.end()
    finally:
        mark_unused(store)


class _HintMigration:
    """The move of one store's hints."""

    def __init__(self, env: lmdb.Environment, partition_of: Callable[[bytes], int]) -> None:
        self._env = env
        self._old_table = env.open_db(OLD_HINTS_TABLE, create=False)
        self._new_table = env.open_db(Table.HINTS.value.encode())
        self._order = env.open_db(Table.HINT_ORDER.value.encode())
        self._partition_of = partition_of

    def end(self) -> None:
        """Remove the old table, which is empty."""
        with self._env.begin(write=True) as writing:
            writing.drop(self._old_table)

    def move_some(self) -> int:
        """Move the first hints of the old table; returns how many, 0 if there were none."""
        moved = size_bytes = 0
        with self._env.begin(write=True) as writing, writing.cursor(self._old_table) as cursor:
            while size_bytes < HINT_BATCH_BYTES and cursor.first():
                storage_key, record = cursor.item()
                found = self._convert_hint(storage_key, record)
                if found is not None:
                    writing.put(*found, db=self._new_table)
                cursor.delete()
                moved += 1
                size_bytes += len(record)
        return moved

    def _convert_hint(self, storage_key: bytes, record: bytes) -> tuple[bytes, bytes] | None:
        """A hint's new storage key and record; None if its record and order row are unreadable.

        An unreadable record is moved as it is. The node will drop it and count it in `HintCounts`.
        """
        name_end = 1 + storage_key[0]
        try:
            target = NodeId(storage_key[1:name_end].decode())
        except UnicodeDecodeError:  # the storage key is damaged, so no row leads to it
            return None
        try:
            key, payload = unseal(storage_key, name_end, record)
        except Corrupted:
            lost = self._key_at(target, storage_key)
            return None if lost is None else (self._storage_key(target, lost), record)
        new_storage_key = self._storage_key(target, key)
        return new_storage_key, seal(new_storage_key, key, payload)

    def _storage_key(self, target: NodeId, key: bytes) -> bytes:
        return hint_storage_key(target, self._partition_of(key), key)

    def _key_at(self, target: NodeId, storage_key: bytes) -> bytes | None:
        """Find the key of an unreadable record in its target's `HINT_ORDER` rows."""
        prefix = target_prefix(target)
        with self._env.begin(self._order) as reading, reading.cursor() as cursor:
            is_there = cursor.set_range(prefix)
            while is_there and cursor.key().startswith(prefix):
                try:
                    key = unseal_order_row(*cursor.item()).key
                    if storage_key_of(prefix, key) == storage_key:
                        return key
                except Corrupted:
                    pass
                is_there = cursor.next()
        return None
