"""The settings of each process of a machine, and their supervisor."""

import asyncio
from dataclasses import replace
from itertools import accumulate
from pathlib import Path

import pytest

from dynamo.core.ids import Address
from dynamo.errors import ConfigError, NodeRemoved, StartupError
from dynamo.local import supervisor
from dynamo.local.processes import REMOVED_STATUS, configs_of_processes, require_enough_processes
from dynamo.local.supervisor import Supervisor, next_restart_delay_s
from dynamo.settings.schema import NodeConfig, Seed
from dynamo.storage.disk.directory import DataDirectory
from dynamo.tls.certificates import certificates_of
from tests.support.processes import eventually
from tests.unit.tls.certs import issued

ONE = NodeConfig(node_id="db", data_dir=Path("data"), redis_port=6379)


def test_process_configs_derive_from_node_settings():
    seeds = (Seed("a", Address("a", 9098)),)
    first, _, third = configs_of_processes(replace(ONE, seeds=seeds), 3)
    assert first == replace(ONE, seeds=seeds, machine="db")
    assert (third.node_id, third.machine, third.seeds) == ("db-3", "db", seeds)
    assert (third.http_port, third.rpc_port, third.redis_port) == (8100, 9100, 6381)


def test_each_process_advertises_separate_redis_port():
    mapped = replace(ONE, redis_advertise_host="db.example", redis_advertise_port=7000)
    assert configs_of_processes(mapped, 2)[1].advertised_redis == Address("db.example", 7001)
    assert configs_of_processes(ONE, 2)[1].advertised_redis == Address("127.0.0.1", 6380)


def test_processes_seed_each_other_by_default():
    for config in configs_of_processes(ONE, 2):
        assert [seed.node_id for seed in config.seeds] == ["db", "db-2"]


@pytest.mark.parametrize(
    "wrong", [{"node_id": "n" * 63}, {"http_port": 65533}, {"redis_port": 8095}, {"rpc_port": 8101}]
)
def test_out_of_range_names_and_ports_are_rejected(wrong):
    with pytest.raises(ConfigError, match=next(iter(wrong))):
        configs_of_processes(replace(ONE, **wrong), 4)


def test_too_few_processes_for_existing_data_is_rejected(tmp_path):
    config = replace(ONE, data_dir=tmp_path)
    for one in reversed(configs_of_processes(config, 4)):
        DataDirectory(one.data_dir, cluster="c", node_id=one.node_id, partitions=8).close()
    require_enough_processes(config, 4)
    require_enough_processes(config, 5)
    with pytest.raises(StartupError, match=r"--processes 4.*--leave db-3,db-4`"):
        require_enough_processes(config, 2)


def test_process_certificates_are_renewed_with_node_certificate(tmp_path):
    folder = issued(tmp_path, "db", days_ago=900, processes=2)
    issued(tmp_path, "db")
    *two, third = configs_of_processes(replace(ONE, certs_dir=str(folder)), 3)
    assert all(certificates_of(config, "books", lambda: 0) for config in two)
    with pytest.raises(ConfigError, match="--processes"):
        certificates_of(third, "books", lambda: 0)


def test_restart_delay_doubles_and_resets_after_long_run():
    pauses = [*accumulate([0] * 8 + [3600], next_restart_delay_s, initial=0)]
    assert pauses[1:] == [0.5, 1, 2, 4, 8, 16, 30, 30, 0.5]


def shell(script):
    return "sh", "-c", script


@pytest.mark.slow
async def test_process_is_restarted_until_node_is_removed(tmp_path, monkeypatch):
    monkeypatch.setattr(supervisor, "PAUSE_S_MIN", 0.001)
    runs = tmp_path / "runs"
    counts = f"echo serves; echo >> {runs}; exit $(wc -l < {runs})"
    await asyncio.wait_for(Supervisor({"n1": shell(counts)}).run(), 30)
    assert runs.read_text() == "\n" * REMOVED_STATUS


@pytest.mark.slow
async def test_supervisor_fails_if_no_process_starts():
    with pytest.raises(StartupError):
        await asyncio.wait_for(Supervisor({"n1": ["false"], "n2": ["/nowhere"]}).run(), 30)


@pytest.mark.slow
@pytest.mark.parametrize(("status", "error"), [(REMOVED_STATUS, NodeRemoved), (1, StartupError)])
async def test_machine_counts_as_removed_only_if_all_its_nodes_are(status, error):
    commands = {"n1": shell(f"exit {REMOVED_STATUS}"), "n2": shell(f"exit {status}")}
    with pytest.raises(StartupError) as raised:
        await asyncio.wait_for(Supervisor(commands).run(), 30)
    assert raised.type is error


@pytest.mark.slow
async def test_process_ignoring_sigterm_is_killed(tmp_path, monkeypatch):
    monkeypatch.setattr(supervisor, "STOP_S_MAX", 0.01)
    stubborn = Supervisor({"n1": shell(f"trap '' TERM; : > {tmp_path}/runs; read never")})
    running = asyncio.create_task(stubborn.run())
    await eventually((tmp_path / "runs").exists, within_s=30, what="it runs")
    stubborn.stop()
    await asyncio.wait_for(running, 30)
