"""`dynamo dump` and `dynamo export` while transactions run, against nodes in this process."""

import asyncio
import json
import tempfile
from contextlib import asynccontextmanager
from io import BytesIO
from itertools import count

import pytest

from dynamo import DELETE
from dynamo.client.client import Client
from dynamo.client.codecs import JSON
from dynamo.errors import BadRequest, DynamoError, NotReady
from dynamo.features.dumps.commands import dump_requests
from dynamo.features.dumps.node import lock_tracker
from dynamo.features.dumps.node.change_collector import ChangeCollector
from dynamo.features.dumps.node.dump_reader import DumpReader
from dynamo.features.dumps.rules.contents import DumpCursor
from dynamo.features.dumps.rules.frames import FrameReader
from dynamo.node.coverage import scans
from dynamo.node.transactions.attempt import TransactionAttempt
from tests.unit.commands.dump_nodes import DUMP, NAMES, PARTIAL, served

ACCOUNTS = [f"a{number}" for number in range(8)]


@pytest.fixture(autouse=True)
def small_and_quick(monkeypatch, tmp_path):
    monkeypatch.setattr(scans, "PAGE_KEYS", 2)
    monkeypatch.setattr(dump_requests, "PAUSES_S", (0.0,))
    monkeypatch.chdir(tmp_path)


class Bank:
    def __init__(self, server, client):
        self.run, self.node, self.client = server.run, server.node, client
        self.accounts = client.bucket("accounts", bucket_type="bank", codec=JSON)

    async def add_one_to_all(self):
        keys = [(self.accounts, name) for name in ACCOUNTS]
        await self.client.update(keys, lambda *values: [(value or 0) + 1 for value in values])

    def before_each_page(self, action):
        reader = self.node.installed[DumpReader]

        async def read_page(request):
            await action(request)
            return await DumpReader.read_page(reader, request)

        reader.read_page = read_page


@asynccontextmanager
async def bank(names=NAMES):
    async with served(names) as server, Client([server.url]) as client:
        await client.ensure_bucket_type("bank", {"consistent": True})
        yield Bank(server, client)


async def restored_values(content):
    async with bank(()) as target:
        result = await target.run("restore", "-", input=content)
        assert f"restored {len(NAMES) + len(ACCOUNTS)} keys" in result.stdout
        return {(await target.accounts.get(name)).value for name in ACCOUNTS}


@pytest.mark.parametrize("file", ["-", str(DUMP)])
async def test_dump_has_only_whole_transactions(file):
    async with bank() as source:
        await source.add_one_to_all()
        source.before_each_page(lambda _: source.add_one_to_all())
        result = await source.run("dump", file)
        last = (await source.accounts.get("a0")).value
    assert result.exit_code == 0
    assert await restored_values(result.stdout_bytes if file == "-" else DUMP.read_bytes()) == {
        last
    }


async def test_first_transaction_restarts_a_dump_to_a_file_and_fails_one_to_a_pipe():
    for file in (str(DUMP), "-"):
        async with bank() as source:
            for name in ACCOUNTS:
                await source.accounts.put(name, 0)
            source.before_each_page(lambda _: source.add_one_to_all())
            result = await source.run("dump", file)
            checked = await source.run("restore", "--check", "-", input=result.stdout_bytes)
        if file == "-":
            assert (result.exit_code, checked.exit_code) == (1, 1)
            assert "run the command again" in result.stderr
        else:
            assert len(await restored_values(DUMP.read_bytes())) == 1


@pytest.mark.parametrize("failing_page", [2, 6, 9])
@pytest.mark.parametrize("had_transactions", [False, True])
async def test_resumed_dump_has_only_whole_transactions(failing_page, had_transactions):
    async def fail(_request):
        if next(pages) >= failing_page:
            raise NotReady("n2 is down")

    pages = count(1)
    async with bank() as source:
        for name in ACCOUNTS:
            await source.accounts.put(name, 0)
        if had_transactions:
            await source.add_one_to_all()
        source.before_each_page(fail)
        if (await source.run("dump", "--retry", "0", str(DUMP))).exit_code == 0:
            DUMP.rename(PARTIAL)
        await source.add_one_to_all()
        source.before_each_page(lambda _: source.add_one_to_all())
        assert (await source.run("dump", "--resume", str(DUMP))).exit_code == 0
    assert len(await restored_values(DUMP.read_bytes())) == 1


async def test_first_pass_is_not_continued_by_the_previous_release(monkeypatch):
    async def fail(request):
        if request.cursor.partition >= 6:
            raise NotReady("n2 is down")

    async def unknown(*_arguments):
        return None

    async with bank() as source:
        await source.add_one_to_all()
        source.before_each_page(fail)
        assert (await source.run("dump", "--retry", "0", str(DUMP))).exit_code == 1
        assert (
            next(FrameReader(BytesIO(PARTIAL.read_bytes()).read).read_pages()).cursor
            == DumpCursor()
        )
        source.before_each_page(unknown)
        monkeypatch.setattr(ChangeCollector, "may_have_transactions", unknown)
        assert "0.15.0" in (await source.run("dump", "--resume", str(DUMP))).stderr
    assert await restored_values(DUMP.read_bytes()) == {1}


async def test_dump_that_was_interrupted_while_writing_deferred_keys_is_resumed():
    async with bank() as source:
        await source.add_one_to_all()
        await source.run("dump", "whole.dump")
        PARTIAL.write_bytes(DUMP.with_name("whole.dump").read_bytes()[:-250])
        await source.add_one_to_all()
        result = await source.run("dump", "--resume", str(DUMP))
    assert (result.exit_code, result.stderr) == (0, "")
    assert await restored_values(DUMP.read_bytes()) == {2}


async def test_transaction_into_a_new_type_restarts_the_dump():
    async def archive(_request):
        if next(pages) == 2:
            await source.client.ensure_bucket_type("archive", {"consistent": True})
            archived = source.client.bucket("accounts", bucket_type="archive", codec=JSON)
            keys = [(source.accounts, "a0"), (archived, "a0")]
            await source.client.update(keys, lambda value, _: (DELETE, value))

    pages = count(1)
    async with bank() as source:
        await source.add_one_to_all()
        source.before_each_page(archive)
        result = await source.run("dump", str(DUMP))
    assert f"dumped {len(NAMES) + len(ACCOUNTS)} keys" in result.stdout


async def test_repeated_restore_completes_the_transactions_of_an_interrupted_one():
    async with bank() as source, bank(()) as target:
        await source.add_one_to_all()
        source.before_each_page(lambda _: source.add_one_to_all())
        await source.run("dump", str(DUMP))
        for end in range(-600, 0, 150):
            assert (await target.run("restore", "-", input=DUMP.read_bytes()[:end])).exit_code == 1
        assert (await target.run("restore", str(DUMP))).exit_code == 0
        values = {(await target.accounts.get(name)).value for name in ACCOUNTS}
        assert values == {(await source.accounts.get("a0")).value}


async def test_dump_that_cannot_track_fails_unless_it_is_best_effort(monkeypatch):
    monkeypatch.setattr(lock_tracker, "SESSION_BYTES_MAX", 0)
    async with bank() as source:
        await source.add_one_to_all()
        source.before_each_page(lambda _: source.add_one_to_all())
        failed = await source.run("dump", str(DUMP))
        assert (failed.exit_code, DUMP.exists()) == (1, False)
        assert "could hold part of a transaction" in failed.stderr
        accepted = await source.run("dump", "--best-effort", "--detailed-exit-code", str(DUMP))
        checked = await source.run("restore", "--check", str(DUMP))
    assert (accepted.exit_code, checked.exit_code) == (3, 0)
    assert "only part of some transactions" in checked.stderr


async def test_missing_temporary_directory_is_named(monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", "missing")
    async with bank() as source:
        await source.add_one_to_all()
        result = await source.run("dump", "-")
    assert (result.exit_code, "TMPDIR" in result.stderr) == (1, True)


async def test_export_has_no_write_of_an_aborted_transaction(monkeypatch):
    async def export_and_abort(*_arguments, **_options):
        exports.append(asyncio.create_task(source.run("export", "--type", "bank", "accounts", "-")))
        await asyncio.wait(exports, timeout=0.5)
        raise BadRequest("the keys were locked, but the transaction ends here")

    exports = []
    async with bank() as source:
        await source.add_one_to_all()
        monkeypatch.setattr(TransactionAttempt, "validate", export_and_abort)
        with pytest.raises(DynamoError):
            await source.add_one_to_all()
        exported = await exports[0]
    assert [json.loads(line)["value"] for line in exported.stdout.splitlines()] == ["1"] * 8
