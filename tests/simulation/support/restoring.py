"""Backups of simulated machines, as `dynamo backup` makes them, and starts on them; dumps."""

from collections import Counter
from typing import NamedTuple

from chaos.simulation.world import EPOCH_MS, World
from dynamo.core.cluster.backups import BackupInterval
from dynamo.core.cluster.lineage import ID_BYTES
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import NodeId, decode_key
from dynamo.errors import RequestError
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.rules.contents import (
    DumpCursor,
    DumpPageRequest,
    KeySelection,
    RestorePageRequest,
    RestorePreparation,
)
from dynamo.storage.disk.lineage import MemoryLineageStore, detached_lineage
from dynamo.storage.memory_engine import SimulatedDisk

EVERYTHING = KeySelection()


class Copy(NamedTuple):
    """The directory that a backup makes."""

    disk: SimulatedDisk
    lineage: MemoryLineageStore
    backup: BackupInterval


def take_backups(world, names):
    """The backups of some machines now, by name."""
    now_ms = EPOCH_MS + int(world.loop.time() * 1000)
    copies = {}
    for name in names:
        machine = world.machines[name]
        drawn = world.rng(f"{name}/{now_ms}").randbytes(ID_BYTES)
        lineage = MemoryLineageStore(detached_lineage(machine.lineage.read(), drawn))
        backup = BackupInterval(changed_at_ms=now_ms, made_at_ms=now_ms)
        copies[name] = Copy(machine.disk.copy(), lineage, backup)
    return copies


def restore_backups(world, copies):
    """Kill all nodes, and give the machines these backups."""
    for name, copy in copies.items():
        world.crash(name)
        machine = world.machines[name]
        machine.disk, machine.lineage, machine.backup = copy


async def take_dump(
    world, at="n1", selection=EVERYTHING, *, best_effort=False, strict=True, between=None
):
    """The header and the pages. With `between`, failures are retried, as the command does."""
    begun = await world.ask(at, lambda api: api.installed[DumpService].begin_dump(selection))
    header = begun.header
    pages = []
    cursor = DumpCursor()
    while cursor.partition < header.partitions:
        wanted = DumpPageRequest(
            origin=header.origin,
            selection=selection,
            bucket_types=[entry.bucket_type for entry in header.buckets],
            behind=begun.behind,
            cursor=cursor,
            best_effort=best_effort,
            format=header.format,
            strict=strict,
        )
        try:
            pages.append(
                await world.ask(
                    at, lambda api, wanted=wanted: api.installed[DumpService].read_page(wanted)
                )
            )
            cursor = pages[-1].cursor
        except RequestError:
            if between is None:
                raise
            begun = await world.ask(
                at, lambda api: api.installed[DumpService].begin_dump(selection)
            )
        if between is not None:
            await between()
    return header, pages


async def prepared(world, dump, *, keep_properties=False):
    asked = RestorePreparation(dump[0], keep_properties)
    return await world.ask("n1", lambda api: api.installed[DumpService].prepare_restore(asked))


async def restore_dump(world, dump, at="n1", *, undelete=False):
    assert not (await prepared(world, dump)).conflicts
    outcomes = Counter()
    for page in dump[1]:
        given = RestorePageRequest(dump[0].origin, page.keys, page.states, undelete, page.pieces)
        outcomes.update(
            await world.ask(
                at, lambda api, given=given: api.installed[DumpService].restore_page(given)
            )
        )
    return outcomes


def states_in(dump):
    pairs = [pair for page in dump[1] for pair in zip(page.keys, page.states, strict=True)]
    assert len(dict(pairs)) == len(pairs), "a key is dumped twice"
    return {decode_key(key): decode_siblings(state) for key, state in pairs}


def detach(world: World, name: str) -> None:
    """What `dynamo detach` does to a machine's disk."""
    lineage = world.machines[NodeId(name)].lineage
    lineage.write(detached_lineage(lineage.read(), world.rng(f"detach {name}").randbytes(ID_BYTES)))
