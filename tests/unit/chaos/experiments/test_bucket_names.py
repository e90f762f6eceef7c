"""Experiment files accept the property names of buckets."""

import tomllib

import pytest

from chaos.errors import SettingError
from chaos.experiments.file_format import validate_file


def mode_name_of(keys: str) -> str:
    text = f'faults = [{{ fault = "kill n1" }}]\nquorums = [{{ {keys} }}]'
    return validate_file(tomllib.loads(text)).quorums[0].mode.name


@pytest.mark.parametrize(
    ("keys", "name"),
    [
        ("n_val = 5, r = 'quorum', w = 'all', sloppy_quorum = false", "strict 3/5 N=5"),
        ("r = 'one', w = 1, dw = 2, pw = 'one', allow_mult = true", "sloppy 1/2 PW=1"),
        ("r = 2, w = 2, allow_mult = false", "sloppy 2/2 lww"),
        ("r = 2, w = 2, last_write_wins = true, dvv_enabled = false", "sloppy 2/2 lww"),
        ("r = 2, w = 2, datatype = 'set', load.workload = 'updates'", "sloppy 2/2 set"),
        ("consistent = true", "linearizable"),
        ("n_val = 5, consistent = true", "N=5 linearizable"),
        ("n_val = 5, conflicts = 'last_write_wins'", "sloppy 3/3 N=5 lww"),
        ("conflicts = 'latest'", "sloppy 2/2 latest"),
        ("w = 1, dw = 1", "sloppy 2/1"),
        ("n_val = 5, allow_mult = true", "sloppy 3/3 N=5"),
    ],
)
def test_bucket_properties_select_the_mode(keys, name):
    assert mode_name_of(keys) == name


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ("n = 3, n_val = 3", "n_val and n are the same setting"),
        ("allow_mult = false, conflicts = 'siblings'", "remove conflicts"),
        ("consistent = true, allow_mult = true", "contradict"),
        ("consistent = false, conflicts = 'consistent', sloppy = false", "contradict"),
        ("allow_mult = 'no'", "allow_mult must be true or false"),
        ("dw = 4", "dw must be between"),
        ("notfound_ok = false", "cannot measure the property notfound_ok"),
        ("datatype = 'map'", "cannot measure the datatype 'map'"),
        ("nval = 3", "did you mean 'n_val'"),
    ],
)
def test_invalid_or_unmeasurable_property_is_named(keys, message):
    with pytest.raises(SettingError, match=message):
        mode_name_of(f"r = 2, w = 2, {keys}")
