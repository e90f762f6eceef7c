"""Settings files that the demo rejects before it starts or deletes anything."""

import pytest

from chaos.demo.server import start_demo
from chaos.errors import SettingError
from dynamo.errors import ConfigError


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("nodes = 3", "--nodes"),
        ("[cluster]\nnodes = 3", "--nodes"),
        ("[cluster.bucket_defaults]\nnodes = 3", "--nodes"),
        ("[nodes]", r"table \[node\]"),
        ("[cluster]\npartitions = " + "9" * 5000, "line 2"),
        ("[cluster]\npartitions = 0x" + "f" * 5000, "line 2"),
        ("[node]\nreplica_timeout_s = " + "9" * 400, r"\] replica_timeout_s"),
        ('[cluster.bucket_defaults]\nn_val = "' + "9" * 5000 + '"', r"\] n_val"),
        ('[node]\nlogins = "required"', r"\] logins"),
        ('[node]\nhttp_host = "::1"', r"\] http_host"),
        ('[node]\nrpc_host = "127.0.0.2"', r"\] rpc_host"),
    ],
    ids=lambda text: text[:36],
)
async def test_error_identifies_the_unusable_setting(tmp_path, text, expected):
    file = tmp_path / "cluster.toml"
    file.write_text(text)
    with pytest.raises((ConfigError, SettingError), match=expected):
        async with start_demo(tmp_path / "data", settings_file=file):
            pass
    assert not (tmp_path / "data").exists()
