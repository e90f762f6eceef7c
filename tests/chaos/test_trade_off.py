"""Runs one workload in every mode during a partition, and measures the table that pytest prints."""

from dataclasses import dataclass

import pytest

from tests.chaos.support.summary import MEASURED_TABLE

pytestmark = pytest.mark.core

KEYS = 5
SIDES = {"minority": "n1", "majority": "n3"}
MODES = {
    "sloppy R=2 W=2": {"sloppy_quorum": True, "r": 2, "w": 2},
    "strict R=1 W=1": {"sloppy_quorum": False, "r": 1, "w": 1, "dw": 1},
    "strict R=2 W=2": {"sloppy_quorum": False, "r": 2, "w": 2},
    "consistent": {"consistent": True},
}


@dataclass
class Tally:
    """The successful requests on one side. A stale read missed the last acknowledged write."""

    writes: int = 0
    reads: int = 0
    stale_reads: int = 0


async def test_no_mode_is_both_available_and_consistent(dynamo_cluster, http, record_property):
    contexts = {}
    for number, (mode, properties) in enumerate(MODES.items()):
        bucket = await http.create_bucket(f"mode{number}", **properties)
        keys = await http.find_keys(bucket, KEYS, replicas="n1,n3,n4")
        contexts[mode] = {key: await http.preload(key, "original") for key in keys}

    await dynamo_cluster.split("n1,n2", "n3,n4,n5", how="refuse")

    results = {mode: await run_workload(http, contexts[mode]) for mode in MODES}
    record_property(MEASURED_TABLE, format_table(results))

    stale = Tally(writes=KEYS, reads=KEYS, stale_reads=KEYS)
    up_to_date = Tally(writes=KEYS, reads=KEYS, stale_reads=0)
    unavailable = Tally(writes=0, reads=0, stale_reads=0)
    assert results == {
        "sloppy R=2 W=2": {"minority": stale, "majority": stale},
        "strict R=1 W=1": {"minority": stale, "majority": stale},
        "strict R=2 W=2": {"minority": unavailable, "majority": up_to_date},
        "consistent": {"minority": unavailable, "majority": up_to_date},
    }


async def run_workload(http, contexts):
    """Write each key on one side and read it on the other, and then swap the roles."""
    tallies = {side: Tally() for side in SIDES}
    for key, context in contexts.items():
        acknowledged = "original"
        for writer, reader in [("majority", "minority"), ("minority", "majority")]:
            value = f"written by the {writer}"
            write = await http.put(SIDES[writer], key, value, context=context)
            assert write.status in (204, 503)
            if write.status == 204:
                tallies[writer].writes += 1
                acknowledged = value

            read = await http.get(SIDES[reader], key)
            assert read.status in (200, 503)
            if read.status == 200:
                tallies[reader].reads += 1
                if read.text != acknowledged:
                    tallies[reader].stale_reads += 1
    return tallies


def format_table(results):
    row = "{:<17}{:<9}{:>11}{:>11}{:>14}".format
    lines = [
        "Partition n1,n2 | n3,n4,n5, with replicas on n1, n3 and n4:",
        "",
        row("mode", "side", "writes ok", "reads ok", "stale reads"),
    ]
    for mode, tallies in results.items():
        for side, tally in tallies.items():
            writes = f"{tally.writes}/{KEYS}"
            reads = f"{tally.reads}/{KEYS}"
            lines.append(row(mode, side, writes, reads, tally.stale_reads))
    return "\n".join(lines)
