"""Changes of N by the demo's page and by its settings file."""

import pytest

from chaos.demo.consistent_type import CONSISTENT_TYPE
from chaos.demo.replica_count import change_n
from chaos.demo.server import start_demo
from chaos.errors import SettingError

pytestmark = pytest.mark.chaos

TYPES = ("default", CONSISTENT_TYPE)


async def read_counts(client):
    return [(await client.bucket_type(name))["props"]["n_val"] for name in TYPES]


async def test_n_follows_the_file_and_never_drops_below_a_quorum(tmp_path):
    file = tmp_path / "cluster.toml"
    file.write_text("[cluster.bucket_defaults]\nn_val = 1")
    async with start_demo(tmp_path / "data", nodes=2, settings_file=file) as demo:
        client = demo.cluster.observer.client("n1")
        assert await read_counts(client) == [1, 1]
        await change_n(client, TYPES, 2)
        carts = client.bucket("carts")
        await carts.put("ann", b"milk")
        await carts.set_properties({"pw": 2})
        with pytest.raises(SettingError, match="'carts' has pw = 2"):
            await change_n(client, TYPES, 1)
        assert await read_counts(client) == [2, 2]
        await carts.set_properties({"pw": 0})
    async with start_demo(tmp_path / "data", settings_file=file) as demo:
        client = demo.cluster.observer.client("n1")
        assert await read_counts(client) == [1, 1]
        assert await client.bucket("carts").get("ann")
