"""The seeds in a prepared directory, as machines are added and dropped."""

import os
import random

import pytest
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.settings.toml_files import load, toml_value

ORIGINAL = '["n1@db1:9098", "n2@db2:9098", "n3@db3:9098"]'
UPDATED = '["n2@db2:9098", "n3@db3:9098", "n4@db4:9098"]'
REPLACE_N1 = "db4 --without n1"


def prepare(shop, arguments=""):
    words = ["prepare", str(shop), *arguments.split()]
    result = CliRunner().invoke(main, words, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result


def node_in(shop, machine):
    return load(shop / machine / "node.toml").node


def set_seeds(shop, machine, seeds):
    path = shop / machine / "node.toml"
    assert ORIGINAL in path.read_text()
    path.write_text(path.read_text().replace(ORIGINAL, seeds))
    return path


@pytest.fixture
def shop(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    prepare(tmp_path / "shop", "db1 db2 db3 --partitions 64")
    return tmp_path / "shop"


@pytest.mark.parametrize("seed", range(4))
def test_oldest_machine_is_the_only_founder_and_seeds_are_members(shop, seed):
    rng = random.Random(seed)
    members = [1, 2, 3]
    last = 3
    while last < 13:  # n10 sorts before n9
        dropped = members[: rng.randrange(len(members))]
        if rng.random() < 0.3:
            dropped = rng.sample(members, len(dropped))
        added = range(last + 1, last + 1 + rng.randrange(4))
        last += len(added)
        words = [f"db{number}" for number in added] + [f"--without n{n}" for n in dropped]
        assert prepare(shop, " ".join(words)).stderr == ""
        members = [number for number in (*members, *added) if number not in dropped]

        nodes = [node_in(shop, f"n{number}") for number in range(1, last + 1)]
        [founder] = [node for node in nodes if node.node_id == min(node.named_seeds)]
        assert founder.node_id == f"n{members[0]}"
        assert len(founder.seeds) >= min(len(members), 2)
        for node in nodes:
            assert founder.node_id in node.named_seeds
            assert {seed.address.host for seed in node.seeds} <= {f"db{n}" for n in members}
    assert "Nothing has changed" in prepare(shop).stdout


def test_rerun_corrects_outdated_seeds(shop):
    path = shop / "n2/node.toml"
    original = path.read_text()
    prepare(shop, REPLACE_N1)
    path.write_text(original)
    assert "Updated the seeds of n2." in prepare(shop).stdout
    assert path.read_text() == original.replace(ORIGINAL, UPDATED)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_only_the_seeds_change_in_an_edited_file(shop, encoding):
    path = shop / "n2/node.toml"
    edited = path.read_text().replace(f"seeds = {ORIGINAL}", f" 'seeds'={ORIGINAL} # café")
    edited = f'# seeds = ["n1@old:1"]\n{edited}weight = 2\n'.replace("\n", "\r\n")
    path.write_bytes(edited.encode(encoding))
    path.chmod(0o640)
    assert prepare(shop, REPLACE_N1).stderr == ""
    assert path.read_bytes() == edited.replace(ORIGINAL, UPDATED).encode(encoding)
    assert path.stat().st_mode & 0o777 == 0o640


def test_added_seeds_changed_addresses_and_comments_are_kept(shop):
    path = set_seeds(
        shop, "n2", "[\n'n1@db1:9098', # old\n'n3@vpn3:7000', # [VPN]\n'n1-2@db1:9099', 'dns:1']"
    )
    prepare(shop, REPLACE_N1)
    assert toml_value(node_in(shop, "n2").seeds) == (
        '["n3@vpn3:7000", "dns:1", "n2@db2:9098", "n4@db4:9098"]'
    )
    assert '# old\n  "n3@vpn3:7000",  # [VPN]\n' in path.read_text()


def test_list_that_cannot_be_edited_is_left_to_the_operator(shop):
    path = set_seeds(shop, "n2", '["""\nn1@db1:9098"""]')
    before = path.read_bytes()
    assert f"seeds = {UPDATED}" in prepare(shop, REPLACE_N1).stderr
    assert path.read_bytes() == before


@pytest.mark.parametrize(
    ("machine", "seeds", "warning"),
    [("n1", '["db2:9098"]', "cannot start an empty cluster"), ("n2", "[]", "n1 and n2 could each")],
)
def test_edited_seeds_without_exactly_one_founder_cause_a_warning(shop, machine, seeds, warning):
    path = set_seeds(shop, machine, seeds)
    before = path.read_bytes()
    assert warning in prepare(shop).stderr
    assert path.read_bytes() == before


@pytest.mark.parametrize("arguments", ["--without n1", REPLACE_N1])
def test_dropped_machine_is_disabled_after_its_data_has_moved(shop, arguments):
    *_, wait, disable = prepare(shop, arguments).stdout.splitlines()
    assert wait.startswith("  dynamo cluster status --wait-s")
    assert disable.startswith("  ssh db1 systemctl disable dynamo")


def test_founder_changes_correctly_when_ids_have_two_digits(shop):
    prepare(shop, " ".join(f"db{number}" for number in range(4, 11)))
    for machine, seeds in (("n9", '"db9:9098"'), ("n10", '"n10@db10:9098"')):
        set_seeds(shop, machine, f'["n1@db1:9098", {seeds}]')
    assert prepare(shop, " ".join(f"--without n{number}" for number in range(1, 9))).stderr == ""
    for machine in ("n9", "n10"):
        assert list(node_in(shop, machine).named_seeds) == ["n9"]
