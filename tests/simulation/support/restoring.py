"""Backups of simulated machines, as `dynamo backup` makes them, and starts on them; dumps."""

import io
from collections import Counter
from contextlib import nullcontext
from itertools import count
from pathlib import Path
from typing import NamedTuple

from chaos.simulation.world import EPOCH_MS, World
from dynamo.core.cluster.backups import BackupInterval
from dynamo.core.cluster.lineage import ID_BYTES
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import NodeId, decode_key
from dynamo.errors import RequestError
from dynamo.features.dumps.api.dumps import DumpService
from dynamo.features.dumps.commands.dump_pages import fetch_pages
from dynamo.features.dumps.commands.page_source import PageSource
from dynamo.features.dumps.commands.page_spool import PageSpool
from dynamo.features.dumps.rules.contents import (
    DumpCursor,
    DumpPage,
    DumpStart,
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


class _ApiClient:
    """Calls a node's `DumpService` as its HTTP routes do."""

    methods = {  # noqa: RUF012
        "/admin/dump": "begin_dump",
        "/admin/dump/pages": "read_page",
        "/admin/dump/changes": "collect_changes",
        "/admin/dump/keys": "reread_keys",
    }

    def __init__(self, world, at, between):
        self._world, self._at, self._between = world, at, between

    async def post(self, path, asked, _shape):
        method = self.methods[path]
        return await self._world.ask(
            self._at, lambda api: getattr(api.installed[DumpService], method)(asked)
        )

    async def retry(self, attempt, _retry_s):
        if self._between is None:
            return await attempt(False)
        for failures in count():
            try:
                answer = await attempt(failures > 0)
            except RequestError:
                await self._between()
                continue
            if isinstance(answer, DumpPage):
                await self._between()
            return answer
        raise AssertionError


async def fetch_dump(client, selection=EVERYTHING, *, best_effort=False, strict=True, retry_s=0):
    """The header and the pages, as the command fetches them through `client`."""
    start = await client.post("/admin/dump", selection, DumpStart)
    pages = fetch_pages(
        PageSource(client, start, retry_s=retry_s, best_effort=best_effort, strict=strict),
        DumpCursor(),
        defers=start.has_transactions,
        new_spool=lambda: nullcontext(PageSpool(io.BytesIO(), Path())),
        warn=lambda _text: None,
    )
    return start.header, [page async for page in pages]


async def take_dump(
    world, at="n1", selection=EVERYTHING, *, best_effort=False, strict=True, between=None
):
    """The header and the pages. With `between`, failures are retried, as the command does."""
    client = _ApiClient(world, at, between)
    return await fetch_dump(client, selection, best_effort=best_effort, strict=strict)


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
