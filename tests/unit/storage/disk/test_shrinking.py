"""A nearly full store reclaims pages when values are replaced by smaller ones."""

import pytest

from dynamo.storage.disk.lmdb_store import LmdbStore
from dynamo.storage.tables import Table

pytestmark = pytest.mark.core

KEYS = [b"%06d" % number for number in range(3000)]


def test_shrunk_values_release_pages(tmp_path):
    store = LmdbStore(tmp_path, sync=False, map_bytes_max=8 * 2**20)
    try:
        for size_bytes in (1000, 100):
            for start in range(0, len(KEYS), 30):
                rows = [(key, bytes(size_bytes)) for key in KEYS[start : start + 30]]
                store.write({Table.OBJECTS: rows})
        assert store.space.used_bytes < 450 * len(KEYS)
        assert {store.get(Table.OBJECTS, key) for key in KEYS} == {bytes(100)}
    finally:
        store.close()
