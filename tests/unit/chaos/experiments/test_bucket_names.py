"""Experiment files accept the property names of buckets."""

import re
import tomllib
from pathlib import Path

import pytest

from chaos.errors import SettingError
from chaos.experiments.chosen_quorums import choose_quorums
from chaos.experiments.file_format import validate_file


def mode_name_of(keys: str) -> str:
    text = f'faults = [{{ fault = "kill n1" }}]\nquorums = [{{ {keys} }}]'
    return validate_file(tomllib.loads(text)).quorums[0].mode.name


@pytest.mark.parametrize(
    ("keys", "name"),
    [
        ("n_val = 5, r = 'quorum', w = 'all', sloppy_quorum = false", "strict 5/3/5"),
        ("r = 'one', w = 1, dw = 2, pw = 'one', allow_mult = true", "sloppy 3/1/2 PW=1"),
        ("r = 2, w = 2, allow_mult = false", "sloppy 3/2/2 lww"),
        ("r = 2, w = 2, last_write_wins = true, dvv_enabled = false", "sloppy 3/2/2 lww"),
        ("r = 2, w = 2, datatype = 'set', load.workload = 'updates'", "sloppy 3/2/2 set"),
        ("consistent = true", "linearizable"),
        ("n_val = 5, consistent = true", "N=5 linearizable"),
        ("n_val = 5, conflicts = 'last_write_wins'", "sloppy 5/3/3 lww"),
        ("conflicts = 'latest'", "sloppy 3/2/2 latest"),
        ("n = 5, sloppy = false", "strict 5/3/3"),
        ("w = 1, dw = 1", "sloppy 3/2/1"),
        ("n_val = 5, allow_mult = true", "sloppy 5/3/3"),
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
        ("n_val = 0", "n_val must be an integer"),
        ("sloppy = 1", "sloppy_quorum must be true or false"),
        ("colour = 1", "valid keys are r, w, pr, pw, token, .* n_val, dw, sloppy_quorum"),
        ("dw = 4", "dw must be between"),
        ("notfound_ok = false", "cannot measure the property notfound_ok"),
        ("datatype = 'map'", "cannot measure the datatype 'map'"),
        ("nval = 3", "did you mean 'n_val'"),
    ],
)
def test_invalid_or_unmeasurable_property_is_named(keys, message):
    with pytest.raises(SettingError, match=message):
        mode_name_of(f"r = 2, w = 2, {keys}")


@pytest.mark.parametrize("separator", ",/")
def test_row_name_has_the_counts_that_the_quorum_option_takes(separator):
    kind, counts = mode_name_of("n_val = 5, r = 2, w = 4, sloppy_quorum = false").split()
    [mode] = choose_quorums(None, [counts + separator + kind]).modes
    assert (mode.n, mode.r, mode.w, mode.sloppy) == (5, 2, 4, False)


def test_manual_and_catalogue_show_one_spelling_of_each_setting():
    root = Path(__file__).parents[4]
    pages = ("learn/lab", "learn/your-experiments", "reference/experiments", "reference/commands")
    paths = [root / f"docs/{page}.md" for page in pages]
    paths += [root / "README.md", *root.glob("chaos/experiments/catalogue/*.toml")]
    other = re.compile(r"\b(?:n|sloppy) = |\d/(?:strict|sloppy)|(?:strict|sloppy) \d/\d(?!/)")
    assert [path.name for path in paths if other.search(path.read_text())] == []
