"""Commands keep existing files, stop at a suspect bucket, and name repeated keys."""

import os
from pathlib import Path
from types import SimpleNamespace

import click
import pytest
from click.testing import CliRunner

from dynamo import TEXT, Client
from dynamo.cli import main
from dynamo.features.dumps.commands.transfer import importer
from dynamo.terminal.output_files import open_output
from dynamo.tls.names import NODE_FILE
from tests.support.http_client import serving
from tests.unit.commands.running import run
from tests.unit.http.nodes import running

BENCH = "bench --keys 2 --connections 1 --warmup-s 0 --duration-s 0.5 --n 1"
NOT_FOUND = 4


def write(name, text):
    Path(name).write_text(text)


def files():
    """The content of each file in the working directory."""
    return {path.name: path.read_bytes() for path in Path().iterdir()}


@pytest.fixture
async def at(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with running() as node, serving(node) as server:
        url = f"http://127.0.0.1:{server.port}"
        async with Client([url]) as client:
            bucket = client.bucket("b", codec=TEXT)
            await bucket.put("k", "stored")
            yield SimpleNamespace(url=url, bucket=bucket)


@pytest.mark.parametrize(
    "command", ["export b", "dump", pytest.param(f"{BENCH} --json", marks=pytest.mark.slow)]
)
@pytest.mark.parametrize("name", ["out", "link"])
async def test_existing_file_is_replaced_only_with_overwrite(at, command, name):
    write("out", "old")
    os.symlink("out", "link")
    done = await run(at, *command.split(), name)
    assert (done.exit_code, "--overwrite" in done.stderr, files()["out"]) == (1, True, b"old")
    assert (await run(at, *command.split(), name, "--overwrite")).exit_code == 0
    assert files()["out"] != b"old"
    assert files() == dict.fromkeys(["link", "out"], files()["out"])


@pytest.mark.parametrize("command", ["export typo", "export b --prefix x", "dump --bucket typo"])
async def test_empty_selection_fails_and_keeps_the_file(at, command):
    write("out", "old")
    words = [*command.split(), "out", "--overwrite"]
    done = await run(at, *words)
    assert (done.exit_code, "--allow-empty" in done.stderr) == (1, True)
    assert files() == {"out": b"old"}
    assert (await run(at, *words, "--allow-empty")).exit_code == 0


def test_file_that_appears_during_the_output_is_kept(tmp_path):
    path = tmp_path / "out"
    with pytest.raises(click.ClickException), open_output(path, overwrite=False):
        path.write_bytes(b"other")
    assert path.read_bytes() == b"other"


@pytest.mark.parametrize(
    "command",
    [
        "bucket flush 0 --yes",
        "bucket count 0",
        "keys 0",
        "put 0 k v",
        "delete 15 k",
        "import 0 in.csv",
        "export 0 - --allow-empty",
        "dump --bucket 0 out --allow-empty",
    ],
)
async def test_database_number_requires_a_type(at, command):
    write("in.csv", "key,value\nk,v\n")
    done = await run(at, *command.split())
    assert (done.exit_code, "--type redis" in done.stderr) == (2, True)
    assert (await run(at, *command.split(), "--type", "default")).exit_code in (0, NOT_FOUND)


def test_new_authority_does_not_replace_certificates_of_another(tmp_path):
    words = ["cert", "create", str(tmp_path), "--cluster", "shop", "n1"]
    (tmp_path / "n1").mkdir()
    (tmp_path / "n1" / NODE_FILE).write_text("old")
    assert CliRunner().invoke(main, words).exit_code == 1
    assert (tmp_path / "n1" / NODE_FILE).read_text() == "old"


@pytest.mark.parametrize("page_keys", [1, 500])
async def test_import_names_a_repeated_key_and_its_advice_keeps_the_last(
    at, monkeypatch, page_keys
):
    monkeypatch.setattr(importer, "PAGE_KEYS", page_keys)
    write("in.csv", "key,value\nann,1\nbob,1\nbob,1\nann,2\n")
    done = await run(at, "import", "b", "in.csv")
    assert (done.exit_code, "conflict" in done.output) == (3, False)
    assert "ann (lines 2 and 5)" in done.stdout
    assert "bob (lines 3 and 4)" in done.stdout
    assert (await at.bucket.get("ann")).value == "1"
    done = await run(at, "import", "b", "in.csv", "--replace")
    assert (done.exit_code, "ann (lines 2 and 5)" in done.stdout) == (0, True)
    assert (await at.bucket.get("ann")).value == "2"


async def test_import_reports_a_conflict_beside_a_repeated_key(at):
    write("in.csv", "key,value\nk,other\nann,1\nann,2\n")
    done = await run(at, "import", "b", "in.csv")
    assert (done.exit_code, "conflicts" in done.stderr, "repeats" in done.stderr) == (3, True, True)


async def test_import_accepts_an_identical_repeat(at):
    write("in.csv", "key,value\nann,1\nann,1\n")
    assert (await run(at, "import", "b", "in.csv")).exit_code == 0
