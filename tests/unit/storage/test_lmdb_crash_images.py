"""What a power cut or a failed flush leaves of an LMDB file: the state before a commit or after.

A commit of LMDB writes its pages where no page of the state before is, frees those it replaced for
the commits after the next, flushes, and then writes one of the two meta pages, which makes the new
pages the state. So until that page is there, whatever the disk took of the others must not matter:
all, none, some of the pages, some of their sectors, a longer file with or without something in it.
Here the file is compared before and after each commit of a trace, such images are made from the
difference, and each is opened and read.

Trusted is what no image can show: that the meta page is written after the rest was flushed, and
that its first sector, 512 bytes of which a commit writes 120, is not torn. Seen with strace of a
commit with durability "fsync": `writev` and `pwrite64` of the data pages, `fdatasync`,
`pwrite64` of 120 bytes at offset 32 of a meta page, through a descriptor opened with O_DSYNC; the
acknowledgement after that.
"""

import asyncio
import mmap
import random
from collections import Counter
from typing import NamedTuple

import pytest

from dynamo.errors import CommitFailed
from dynamo.storage.disk.lmdb_engine import LmdbEngine
from dynamo.storage.engine import DeleteRow, Operation, PutRow
from dynamo.storage.tables import Table
from tests.unit.storage.engines import NO_LOG, FailingOnce, committed

pytestmark = pytest.mark.core

Pairs = dict[Table, dict[bytes, bytes]]

COMMITS = 200

PAGE_BYTES = mmap.PAGESIZE
SECTOR_BYTES = 512
META_PAGES = (0, 1)

# Of a page's header in LMDB's format.
FLAGS_AT = 10
BRANCH, OVERFLOW = 0x01, 0x04


class Step(NamedTuple):
    """One commit: the file and what it holds, before and after."""

    batch: list[Operation]
    file_before: bytes
    file_after: bytes
    pairs_before: Pairs
    pairs_after: Pairs

    @property
    def changed_pages(self):
        """The pages that differ, those that are new included."""
        return [
            page
            for page in range(len(self.file_after) // PAGE_BYTES)
            if part(self.file_before, page, PAGE_BYTES) != part(self.file_after, page, PAGE_BYTES)
        ]

    @property
    def data_pages(self):
        return [page for page in self.changed_pages if page not in META_PAGES]

    @property
    def meta_page(self):
        (page,) = [page for page in self.changed_pages if page in META_PAGES]
        return page


def part(file, number, size):
    return file[number * size : (number + 1) * size]


# -- the trace -----------------------------------------------------------------------------------


async def steps(path, rng):
    """A store that grows, shrinks and is written over, commit by commit."""
    engine = LmdbEngine(path, log_limits=NO_LOG)
    file = (path / "data.mdb").read_bytes()
    pairs = {table: {} for table in Table}
    for number in range(COMMITS):
        batch = drawn_batch(rng, pairs, is_shrinking=number // 25 % 2 == 1)
        assert await committed(engine, *batch) is None
        after, pairs_after = (path / "data.mdb").read_bytes(), changed(pairs, batch)
        yield Step(batch, file, after, pairs, pairs_after)
        file, pairs = after, pairs_after
    await engine.close()


def drawn_batch(rng, pairs, *, is_shrinking):
    batch = []
    for _ in range(rng.randint(1, 6)):
        table = rng.choice(list(Table))
        if pairs[table] and rng.random() < (0.7 if is_shrinking else 0.2):
            batch.append(DeleteRow(table, rng.choice(list(pairs[table]))))
        else:
            key = b"%d" % rng.randrange(100) * rng.choice([1, 1, 100])
            batch.append(PutRow(table, key, rng.randbytes(drawn_size(rng))))
    return batch


def drawn_size(rng):
    """Small ones share a page, of more than half a page each has pages of its own."""
    return rng.choice([rng.randint(10, 200), rng.randint(500, 1900), rng.randint(2100, 20_480)])


def changed(pairs, batch):
    pairs = {table: dict(values) for table, values in pairs.items()}
    for operation in batch:
        if isinstance(operation, PutRow):
            pairs[operation.table][operation.key] = operation.value
        else:
            pairs[operation.table].pop(operation.key, None)
    return pairs


# -- the images ----------------------------------------------------------------------------------


def images_before_the_meta_page(step, rng):
    pages = step.data_pages
    everything = sectors_of(pages)
    old_size, new_size = len(step.file_before), len(step.file_after)

    def drawn_end():
        return rng.choice([old_size, new_size, new_size + rng.randrange(3 * PAGE_BYTES)])

    yield "no page", image(step, [], old_size, rng)
    yield "all data pages", image(step, everything, new_size, rng)
    yield "all that fit the old length", image(step, everything, old_size, rng)
    yield "a longer file, nothing in it", image(step, [], drawn_end(), rng)
    for _ in range(2):
        some_pages = rng.sample(pages, rng.randint(0, len(pages)))
        yield f"pages {some_pages}", image(step, sectors_of(some_pages), drawn_end(), rng)
    some_sectors = rng.sample(everything, rng.randint(0, len(everything)))
    yield f"sectors {some_sectors}", image(step, some_sectors, drawn_end(), rng)


def images_with_the_meta_page(step, rng):
    everything = sectors_of([*step.data_pages, step.meta_page])
    size = len(step.file_after)
    yield "all pages", image(step, everything, size, rng)
    yield "all pages and more", image(step, everything, size + rng.randrange(2**15), rng)


def sectors_of(pages):
    per_page = PAGE_BYTES // SECTOR_BYTES
    return [page * per_page + number for page in pages for number in range(per_page)]


def image(step, sectors, size, rng):
    """The file before, `size` bytes long, with these sectors as they are after.

    What is behind the old end and was not written is zeros or anything.
    """
    tail = size - len(step.file_before)
    content = bytearray(step.file_before)
    content += bytes(tail) if rng.random() < 0.5 else rng.randbytes(tail)
    for sector in sectors:
        written = part(step.file_after, sector, SECTOR_BYTES)
        if (sector + 1) * SECTOR_BYTES <= size:
            content[sector * SECTOR_BYTES : (sector + 1) * SECTOR_BYTES] = written
    return bytes(content)


class Place:
    """Where images are opened, one after the other."""

    def __init__(self, path):
        path.mkdir()
        self._path = path
        self._file = path / "data.mdb"
        self._file.touch()

    def open(self, content):
        # Not written anew: a file system may flush one that was cut to nothing before.
        with self._file.open("r+b") as file:
            file.write(content)
            file.truncate()
        return LmdbEngine(self._path, durability="os", log_limits=NO_LOG)

    async def pairs_of(self, content):
        engine = self.open(content)
        try:
            return pairs_in(engine)
        finally:
            await engine.close()


def pairs_in(engine):
    return {table: dict(engine.scan(table, b"", None, 10_000)) for table in Table}


# -- power cuts ----------------------------------------------------------------------------------


@pytest.mark.slow
async def test_commit_is_atomic_under_power_cut(tmp_path):
    (tmp_path / "store").mkdir()
    place, rng = Place(tmp_path / "image"), random.Random(1)
    seen = Counter()
    async for step in steps(tmp_path / "store", random.Random("cuts")):
        for what, content in images_before_the_meta_page(step, rng):
            assert await place.pairs_of(content) == step.pairs_before, what
        for what, content in images_with_the_meta_page(step, rng):
            assert await place.pairs_of(content) == step.pairs_after, what
        seen += what_happened_in(step)
    # Otherwise the trace was too tame to show anything.
    assert min(seen[kind] for kind in ("written over", "behind the end", "branch", "overflow")) > 50


def what_happened_in(step):
    seen = Counter()
    for page in step.data_pages:
        content = part(step.file_after, page, PAGE_BYTES)
        flags = int.from_bytes(content[FLAGS_AT : FLAGS_AT + 2], "little")
        is_new = page * PAGE_BYTES >= len(step.file_before)
        seen["behind the end" if is_new else "written over"] += 1
        seen["branch"] += flags == BRANCH
        seen["overflow"] += flags == OVERFLOW
    return seen


@pytest.mark.slow
async def test_commit_lost_to_power_cut_can_be_repeated(tmp_path):
    (tmp_path / "store").mkdir()
    place, rng = Place(tmp_path / "image"), random.Random(3)
    async for step in steps(tmp_path / "store", random.Random("again")):
        what, content = rng.choice(list(images_before_the_meta_page(step, rng)))
        engine = place.open(content)
        assert await committed(engine, *step.batch) is None
        assert pairs_in(engine) == step.pairs_after, what
        await engine.close()


async def test_commit_changes_only_first_sector_of_meta_page(tmp_path):
    per_page = PAGE_BYTES // SECTOR_BYTES
    async for step in steps(tmp_path, random.Random("meta")):
        differing = [
            sector
            for sector in sectors_of([step.meta_page])
            if part(step.file_before, sector, SECTOR_BYTES)
            != part(step.file_after, sector, SECTOR_BYTES)
        ]
        assert differing == [step.meta_page * per_page]


@pytest.mark.slow
async def test_check_detects_meta_page_written_before_data(tmp_path):
    (tmp_path / "store").mkdir()
    place, rng = Place(tmp_path / "image"), random.Random(4)
    noticed = 0
    async for step in steps(tmp_path / "store", random.Random("early")):
        # Inside a large value: a missing page of the tree would bring LMDB down, and this process.
        inside = [page for page in step.data_pages if is_inside_a_value(step, page)]
        if not inside:
            continue
        missing = rng.choice(inside)
        landed = [page for page in step.changed_pages if page != missing]
        content = image(step, sectors_of(landed), len(step.file_after), rng)
        pairs = await place.pairs_of(content)
        assert pairs not in (step.pairs_before, step.pairs_after)
        noticed += 1
    assert noticed > 20


def is_inside_a_value(step, page):
    content = part(step.file_after, page, PAGE_BYTES)
    return any(
        content in value for values in step.pairs_after.values() for value in values.values()
    )


# -- failed flushes ------------------------------------------------------------------------------


async def test_failed_flush_is_not_retried_and_stops_commits(tmp_path, monkeypatch):
    engine = LmdbEngine(tmp_path, log_limits=NO_LOG)
    assert await committed(engine, PutRow(Table.OBJECTS, b"before", b"1")) is None
    env = FailingOnce(engine._lmdb._env)
    monkeypatch.setattr(engine._lmdb, "_env", env)
    group = [committed(engine, PutRow(Table.OBJECTS, b"%d" % number, b"2")) for number in range(3)]
    results = await asyncio.gather(*group)
    assert [type(error) for error in results] == [CommitFailed] * 3
    assert engine.failure is results[0]
    assert await committed(engine, PutRow(Table.OBJECTS, b"later", b"3")) is engine.failure
    assert await committed(engine, DeleteRow(Table.OBJECTS, b"before")) is engine.failure
    assert env.commits == 1
    await engine.close()
    reopened = LmdbEngine(tmp_path)
    assert pairs_in(reopened)[Table.OBJECTS] == {b"before": b"1"}
    assert await committed(reopened, PutRow(Table.OBJECTS, b"later", b"3")) is None
    await reopened.close()
