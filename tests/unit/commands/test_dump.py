"""`dynamo dump` and `dynamo restore`, against nodes in this process."""

# ruff: noqa: ASYNC240  the files are tiny

import gzip
import io
import os
import re
import shlex
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from dynamo.cli import main
from dynamo.core.ids import Bucket, Key, encode_key
from dynamo.errors import NotReady
from dynamo.features.dumps.commands import dump_requests, restore_pages
from dynamo.features.dumps.node import dump_reader, dump_restorer
from dynamo.features.dumps.node.dump_reader import DumpReader
from dynamo.features.dumps.node.dump_restorer import DumpRestorer
from dynamo.features.dumps.rules.contents import BucketEntry, DumpCursor, DumpGaps
from dynamo.node.coverage import scans
from dynamo.system.times import format_time
from tests.unit.commands.dump_nodes import DUMP, NAMES, PARTIAL, served
from tests.unit.http.nodes import STARTED_AT_MS


def ttls_s_of(node):
    in_use = node.properties.properties_in_use()
    return {name: ttl_s for name, own in in_use.items() if (ttl_s := own.default_lifetime.ttl_s)}


@pytest.fixture(autouse=True)
def small_and_quick(monkeypatch, tmp_path):
    monkeypatch.setattr(scans, "PAGE_KEYS", 2)
    monkeypatch.setattr(dump_restorer, "PAGE_S", 0.0)
    monkeypatch.setattr(dump_requests, "PAUSES_S", (0.0,))
    monkeypatch.chdir(tmp_path)


class Pipe(io.BytesIO):
    def seekable(self):
        return False


async def test_restore_copies_selected_keys_from_file_or_pipe():
    async with served(NAMES) as source, served() as target:
        assert (await source.run("dump", str(DUMP))).exit_code == 0
        assert (DUMP.stat().st_mode & 0o777, PARTIAL.exists()) == (0o600, False)
        assert (await target.run("restore", "--check", str(DUMP))).exit_code == 0
        assert (await target.run("restore", "--bucket", "typo", str(DUMP))).exit_code == 1
        assert not await target.names()
        await target.run("restore", "--bucket", "b", "--prefix", "k1", str(DUMP))
        assert await target.names() == {"k1", "k10", "k11"}
        piped = await source.run("dump", "-")
        assert "9" in (await target.run("restore", "-", input=piped.stdout_bytes)).stdout
        assert await target.names() == NAMES


async def test_dump_does_not_overwrite_existing_file():
    DUMP.write_text("mine")
    async with served() as source:
        assert (await source.run("dump", str(DUMP))).exit_code == 1
    assert DUMP.read_text() == "mine"


@pytest.mark.parametrize("name", ["/dev/stdout", "/dev/fd/1"])
@pytest.mark.parametrize("words", [("dump",), ("export", "b"), ("export", "b", "--format", "csv")])
async def test_stdout_path_is_equivalent_to_dash(words, name):
    async with served({"k"}) as source:
        by_name, by_dash = await source.run(*words, name), await source.run(*words, "-")
    assert (by_name.exit_code, by_name.stderr) == (0, by_dash.stderr)
    assert by_name.stdout_bytes[:14] == by_dash.stdout_bytes[:14] != b""


async def test_output_appends_to_fifo_or_inherited_descriptor():
    os.mkfifo("fifo")
    Path("log").write_text("earlier\n")
    fifo, log = os.open("fifo", os.O_RDONLY | os.O_NONBLOCK), os.open("log", os.O_WRONLY)
    with os.fdopen(fifo, "rb") as piped, os.fdopen(log, "wb"):
        async with served({"k"}) as source:
            await source.run("dump", "fifo")
            await source.run("export", "b", f"/dev/fd/{log}")
            assert (await source.run("restore", "--check", "-", input=piped.read())).exit_code == 0
    assert Path("log").read_text().startswith('earlier\n{"key":"k"')


@pytest.mark.parametrize("words", [("export", "b"), ("dump",), ("dump", "--resume")])
async def test_foreign_partial_file_is_replaced_only_with_overwrite(words):
    PARTIAL.write_text("mine\n" * 1000)
    async with served({"k"}) as source:
        refused = await source.run(*words, str(DUMP))
        assert (refused.exit_code, PARTIAL.read_text()) == (1, "mine\n" * 1000)
        os.link(PARTIAL, "linked")
        assert (await source.run(*words, "--overwrite", str(DUMP))).exit_code == 1
        Path("linked").unlink()
        assert (await source.run(*words, "--overwrite", str(DUMP))).exit_code == 0
    assert [b"mine" in path.read_bytes() for path in Path().iterdir()] == [False]


async def test_dump_replaces_the_partial_file_of_an_earlier_dump():
    async with served(NAMES) as source:
        await source.run("dump", str(PARTIAL))
        await source.run("dump", "--bucket", "b", "--prefix", "k2", str(DUMP))
        assert "1 key from" in (await source.run("restore", "--check", str(DUMP))).stdout


async def test_empty_and_compressed_dumps_are_reported():
    async with served({"k"}) as source:
        assert (await source.run("dump", "--bucket", "typo", str(DUMP))).exit_code == 1
        await source.run("dump", "--bucket", "typo", "--allow-empty", str(DUMP))
        assert "warning" in (await source.run("restore", "--check", str(DUMP))).stderr
        packed = gzip.compress(DUMP.read_bytes())
        assert "compressed" in (await source.run("restore", "-", input=packed)).stderr


async def test_successful_dump_and_restore_are_not_counted_as_failures():
    async with served(NAMES) as source:
        nodes = "--node", source.url, "--node", f"{source.url}/"
        assert (await source.run("dump", *nodes, str(DUMP))).exit_code == 0
        assert (await source.run("restore", *nodes, str(DUMP))).exit_code == 0
        assert not (await source.node.reports.traffic()).failures


async def test_truncated_dump_restores_nothing():
    async with served(NAMES) as source, served() as target:
        DUMP.write_bytes((await source.run("dump", "-")).stdout_bytes[:-1])
        refused = await target.run("restore", str(DUMP))
        assert (refused.exit_code, await target.names()) == (1, set())
        assert "truncated" in refused.stderr


async def test_dump_retries_and_resumes_after_last_complete_page():
    async with served(NAMES) as source, served() as target:
        source.fail_pages(after=1, times=5)
        assert (await source.run("dump", "other.dump")).exit_code == 0
        source.fail_pages(after=3, times=3)
        assert (await source.run("dump", "--retry", "0", str(DUMP))).exit_code == 1
        assert not DUMP.exists()
        PARTIAL.write_bytes(begun := PARTIAL.read_bytes()[:-5] + bytes(5000))
        assert (await source.run("dump", "--resume", "--bucket", "b", str(DUMP))).exit_code == 1
        assert PARTIAL.read_bytes() == begun
        assert "12" in (await source.run("dump", "--resume", str(DUMP))).stdout
        assert "12" in (await target.run("restore", str(DUMP))).stdout
        assert await target.names() == NAMES


async def test_deleted_keys_are_restored_only_with_undelete():
    async with served({"k"}) as own:
        await own.run("dump", str(DUMP))
        await own.bucket.delete("k")
        assert "--undelete" in (await own.run("restore", str(DUMP))).stdout
        assert not await own.names()
        await own.run("restore", "--undelete", str(DUMP))
        assert await own.names() == {"k"}


async def test_restore_rejects_properties_that_would_hide_siblings():
    async with served({"k"}) as source, served() as target:
        await source.bucket.set_properties({"allow_mult": True})
        await target.bucket.set_properties({"allow_mult": False})
        await source.run("dump", str(DUMP))
        refused = await target.run("restore", str(DUMP))
        assert (refused.exit_code, await target.names()) == (1, set())
        assert "allow_mult" in refused.stderr
        await target.run("restore", "--keep-properties", str(DUMP))
        assert await target.names() == {"k"}


async def test_restore_changes_properties_of_existing_keys_only_on_request():
    async with served({"k"}) as source, served({"live"}) as target:
        await source.bucket.set_properties({"ttl_s": 900})
        await source.run("dump", str(DUMP))
        done = await target.run("restore", str(DUMP))
        assert (done.exit_code, ttls_s_of(target.node)) == (0, {})
        assert "--apply-properties" in done.stderr
        applying = "restore", "--apply-properties", str(DUMP)
        assert (await target.run(*applying, "--keep-properties")).exit_code == 2
        await target.run(*applying)
        assert ttls_s_of(target.node) == {(b"default", b"b"): 900}


@pytest.mark.parametrize("file", [str(DUMP), "-"])
async def test_restore_reproduces_defaults_without_changing_another_bucket(file):
    async with served({"k"}) as source, served() as target:
        await source.run("bucket-type", "update", "default", '{"ttl_s": 900, "pw": 1}')
        await source.run("dump", str(DUMP))
        await target.run("put", "health", "probe", "ok")
        assert (await target.run("restore", file, input=DUMP.read_bytes())).exit_code == 0
        assert await target.bucket.properties() == await source.bucket.properties()
        assert ttls_s_of(target.node) == {(b"default", b"b"): 900}


async def test_restore_applies_same_validation_to_pipe_and_file():
    async with served(NAMES) as source, served() as target:
        page = source.node.installed[DumpReader].read_page

        async def lacking(wanted):
            return replace(await page(wanted), may_lack=True)

        source.node.installed[DumpReader].read_page = lacking
        await source.run("dump", str(DUMP))
        for words, status, message in [
            (("--bucket", "typo"), 1, "no key"),
            ((), 0, "--best-effort"),
        ]:
            for pipe in (None, Pipe(DUMP.read_bytes())):
                done = await target.run("restore", *words, "-" if pipe else str(DUMP), input=pipe)
                assert (done.exit_code, done.stderr.count(message)) == (status, 1)


async def test_restore_conflict_prints_resolution_command():
    async with served(NAMES) as source, served() as target:
        await source.run("dump", "my dump")
        # Both nodes have drawn the same actor.
        target.node.stores.objects.dot_generator.renew_actor()
        await target.bucket.put("k7", b"mine")
        done = await target.run("restore", "--bucket", "b", "my dump")
        assert (done.exit_code, await target.names()) == (3, NAMES)
        assert "conflict: default/b/k7\n" in done.stdout
        assert (await target.bucket.get("k7")).siblings[0].body == b"mine"
        assert (await target.run(*shlex.split(done.stderr.splitlines()[-1])[1:])).exit_code == 0
        assert (await target.bucket.get("k7")).siblings[0].body == b"v"


@pytest.mark.parametrize("damaged", ["first", "last"])
async def test_dump_omits_invalid_key_and_fails(damaged):
    async with served(NAMES) as source, served() as target:
        read_page = source.node.installed[DumpReader].read_page

        async def with_malformed_state(wanted):
            page = await read_page(wanted)
            is_last = page.cursor.partition == source.node.view.ring.partitions
            if is_last if damaged == "last" else wanted.cursor == DumpCursor():
                key = encode_key(Key(b"default", b"b", b"x"))
                return replace(page, keys=[key, *page.keys], states=[b"?", *page.states])
            return page

        source.node.installed[DumpReader].read_page = with_malformed_state
        for words in (["-"], [str(DUMP)], ["--resume", str(DUMP)]):
            if "--resume" in words:
                DUMP.rename(PARTIAL)
            result = await source.run("dump", *words)
            assert result.exit_code == 1
            assert "verification failed" in result.stderr
            assert "default/b/x" in result.stderr
        assert "default/b/x" in (await target.run("restore", str(DUMP))).stderr
        assert await target.names() == NAMES
        DUMP.unlink()
        assert (await source.run("dump", "--no-verify", str(DUMP))).exit_code == 0
        assert (await source.run("restore", "--check", str(DUMP))).exit_code == 1
        DUMP.rename(PARTIAL)
        assert (await source.run("dump", "--resume", str(DUMP))).exit_code == 1
        checked = await source.run("restore", "--check", str(DUMP))
        assert checked.exit_code == 1
        assert "dump is incomplete: 12 keys" in checked.stdout


async def test_dump_is_completed_but_fails_if_a_consistent_key_has_siblings(monkeypatch):
    async with served(NAMES) as source:
        await source.run("bucket-type", "update", "default", '{"allow_mult": true}')
        for body in (b"a", b"b"):
            await source.bucket.put("torn", body)
        # The header after a restart with settings that make the type consistent.
        entries = [BucketEntry(b"default", b"", b'{"consistent": true}')]
        monkeypatch.setattr("dynamo.features.dumps.api.dumps.bucket_entries_of", lambda *_: entries)
        result = await source.run("dump", str(DUMP))
        assert result.exit_code == 1
        assert "default/b/torn" in result.stderr
        assert "13 keys" in (await source.run("restore", "--check", str(DUMP))).stdout
        assert (await source.run("dump", "--no-verify", "-")).exit_code == 0
        assert (await source.run("dump", "--bucket", "b", "--prefix", "k", "-")).exit_code == 0


@pytest.mark.parametrize("is_piped", [False, True])
async def test_only_empty_buckets_get_the_dumped_default_ttl(is_piped):
    async with served(NAMES) as source, served({"live"}) as target:
        await source.run("bucket-type", "update", "default", '{"ttl_s": 900, "allow_mult": true}')
        await source.run("put", "sessions", "k", "v")
        await source.run("dump", str(DUMP))
        pipe = Pipe(DUMP.read_bytes()) if is_piped else None
        done = await target.run("restore", "-" if is_piped else str(DUMP), input=pipe)
        assert done.exit_code == 0, done.stderr
        assert ttls_s_of(target.node) == {(b"default", b"sessions"): 900}


async def test_gaps_are_stored_in_the_file_and_reported():
    async with served(NAMES) as source:
        assert (await source.run("dump", "--detailed-exit-code", "-")).exit_code == 0
        read_page = source.node.installed[DumpReader].read_page

        async def without_n3(wanted):
            if wanted.strict:
                raise NotReady("n3 is down")
            gaps = DumpGaps(("n3",), (Bucket(b"default", b"clicks"),))
            return replace(await read_page(wanted), gaps=gaps)

        source.node.installed[DumpReader].read_page = without_n3
        assert (await source.run("dump", "--strict", "--retry", "0", "-")).exit_code == 1
        results = [await source.run("dump", str(DUMP))]
        DUMP.rename(PARTIAL)
        results.append(await source.run("dump", "--resume", "--detailed-exit-code", str(DUMP)))
        results.append(await source.run("restore", "--check", str(DUMP)))
        results.append(await source.run("restore", "-", input=Pipe(DUMP.read_bytes())))
    assert [result.exit_code for result in results] == [0, 3, 0, 0]
    for result in results:
        assert result.stderr.count("n3") == result.stderr.count("default/clicks") == 1


async def bodies(own, name):
    return [sibling.body for sibling in (await own.bucket.get(name)).siblings]


async def test_roll_back_replaces_exactly_the_named_keys():
    async with served(NAMES) as own:
        await own.run("dump", str(DUMP))
        for name in ("k1", "k10", "k2"):
            await own.bucket.put(name, b"bad")
        await own.bucket.put("new", b"bad")
        await own.bucket.delete("k3")
        plain = await own.run("restore", str(DUMP))
        assert "8 keys are identical\n3 keys have newer values; pass --roll-back" in plain.stdout
        words = "restore", "--roll-back", "--bucket", "b", str(DUMP), "--key", "k1", "--key"
        assert (await own.run(*words, "typo")).exit_code == 1
        assert await bodies(own, "k1") == [b"bad"]
        planned = await own.run(*words, "k3", "--dry-run")
        assert "would not restore (deleted after the dump): default/b/k3\n" in planned.stdout
        done = await own.run(*words, "k3")
        assert (done.exit_code, done.stdout.splitlines()[0]) == (0, "rolled back 1 key")
        found = [await bodies(own, name) for name in ("k1", "k10", "k3")]
        assert found == [[b"v"], [b"bad"], []]
        done = await own.run("restore", "--roll-back", "--undelete", str(DUMP))
        assert done.stdout == "rolled back 3 keys\n9 keys are identical\n"
        assert await own.names() == {*NAMES, "new"}


@pytest.mark.parametrize(
    "words",
    [
        ("--key", "k"),
        ("--bucket", "b", "--key", ""),
        ("--bucket", "b", "--prefix", "k", "--key", "k"),
        ("--check", "--before", "2030-01-31T14:00:00Z"),
        ("--roll-back", "--before", "2030-01-31T14:00:00"),
        ("--check", "--dry-run"),
    ],
)
def test_restore_rejects_options_without_a_meaning(words):
    assert CliRunner().invoke(main, ["restore", *words, "-"], input=b"").exit_code == 2


@pytest.mark.parametrize("options", [(), ("--replace",), ("--roll-back", "--undelete")])
async def test_dry_run_predicts_the_restore_and_changes_nothing(options):
    async with served({"k1", "k2"}) as source, served() as target:
        await source.run("bucket-type", "create", "carts", '{"ttl_s": 900}')
        await source.run("bucket-type", "activate", "carts")
        await source.run("put", "--type", "carts", "c", "k", "v")
        await source.run("bucket", "update", "b", '{"pw": 1}')
        await source.run("dump", str(DUMP))
        target.node.stores.objects.dot_generator.renew_actor()
        await target.bucket.put("k1", b"mine")
        gossip_records = target.node.view.gossip_records.size_bytes
        planned = await target.run("restore", "--dry-run", *options, str(DUMP))
        assert "carts/c/k\n" in planned.stdout
        assert "default/b/k1\n" in planned.stdout
        assert target.node.view.gossip_records.size_bytes == gossip_records
        assert (await target.names(), await bodies(target, "k1")) == ({"k1"}, [b"mine"])
        done = await target.run("restore", *options, str(DUMP))
        assert done.exit_code == planned.exit_code
        assert done.stdout.split()[-2:] == planned.stdout.split()[-2:]


async def test_interrupted_roll_back_is_continued_and_a_finished_one_is_not():
    now_ms = STARTED_AT_MS
    async with served(NAMES, wall_ms=lambda: now_ms) as own:
        await own.run("dump", str(DUMP))
        await own.bucket.put_many(dict.fromkeys(NAMES, b"bad"))
        restore_page = own.node.installed[DumpRestorer].restore_page

        async def failing(states, *more):
            if states:
                raise NotReady("n2 is down")
            return []

        own.node.installed[DumpRestorer].restore_page = failing
        words = "restore", "--roll-back", "--retry", "0", str(DUMP)
        assert (await own.run(*words)).exit_code == 1
        own.node.installed[DumpRestorer].restore_page = restore_page
        now_ms += 1
        await own.bucket.put_many(dict.fromkeys(("k1", "k3"), b"later"))
        assert (await own.run(*words, "--bucket", "b", "--key", "k3")).exit_code == 0
        for options in (("--dry-run",), ()):
            resumed = await own.run(*words, *options)
            assert (resumed.exit_code, "continuing" in resumed.stderr) == (3, True)
            assert "began): default/b/k1\n" in resumed.stdout
        assert [await bodies(own, name) for name in ("k1", "k2")] == [[b"later"], [b"v"]]
        assert (await own.run(*words)).exit_code == 0
        assert await bodies(own, "k1") == [b"v"]


@pytest.mark.parametrize("change", ["delete", "flush"])
async def test_resumed_restore_of_another_cluster_keeps_later_deletes(monkeypatch, change):
    now_ms = STARTED_AT_MS - 5

    async def failing(*_arguments):
        raise NotReady("n2 is down")

    async with served(NAMES) as source, served(wall_ms=lambda: now_ms) as target:
        await source.run("dump", str(DUMP))
        words = "restore", "--undelete", "--retry", "0", str(DUMP)
        with monkeypatch.context() as patch:
            patch.setattr(target.node.installed[DumpRestorer], "end_restore", failing)
            assert (await target.run(*words)).exit_code == 1
        now_ms += 100
        await (target.bucket.delete("k1") if change == "delete" else target.bucket.flush())
        resumed = await target.run(*words)
        if change == "flush":
            assert (resumed.exit_code, await target.names()) == (1, set())
            return
        assert (resumed.exit_code, await target.names()) == (3, NAMES - {"k1"})
        assert "after the restore began): default/b/k1\n" in resumed.stdout
        assert ((await target.run(*words)).exit_code, await target.names()) == (0, NAMES)


async def test_restore_that_is_refused_for_its_properties_leaves_nothing_to_continue():
    async with served({"k"}) as source, served() as target:
        await source.run("bucket", "update", "b", '{"allow_mult": true}')
        await source.run("dump", str(DUMP))
        await target.run("bucket", "update", "b", '{"allow_mult": false}')
        assert (await target.run("restore", str(DUMP))).exit_code == 1
        done = await target.run("restore", "--keep-properties", str(DUMP))
        assert (done.exit_code, "continuing" in done.stderr) == (0, False)


async def test_roll_back_keeps_a_later_change_of_the_expiry():
    now_ms = STARTED_AT_MS
    async with served({"early", "late"}, wall_ms=lambda: now_ms) as own:
        await own.run("dump", str(DUMP))
        await own.bucket.touch("early", ttl_s=900)
        before = f"--before={format_time(now_ms)}"
        now_ms += 1
        await own.bucket.touch("late", ttl_s=900)
        done = await own.run("restore", "--roll-back", before, str(DUMP))
        assert done.stdout.endswith("began): default/b/late\nrolled back 1 key\n")


async def test_advice_to_undelete_keeps_the_writes_since_the_roll_back():
    now_ms = STARTED_AT_MS
    async with served(NAMES, wall_ms=lambda: now_ms) as own:
        await own.run("dump", str(DUMP))
        await own.run("bucket", "flush", "b", "--yes")
        advice = (await own.run("restore", "--roll-back", str(DUMP))).stderr.splitlines()[-1]
        now_ms += 1
        await own.bucket.put("k1", b"later")
        await own.run(*shlex.split(advice)[1:])
        assert [await bodies(own, name) for name in ("k1", "k2")] == [[b"later"], [b"v"]]


async def test_flush_during_a_roll_back_is_undone_only_with_before(monkeypatch):
    async with served(NAMES) as own:

        async def flush():
            await own.bucket.flush()
            return []

        await own.run("dump", str(DUMP))
        monkeypatch.setattr(own.node.installed[DumpReader], "wait_for_hints", flush)
        command = "restore", "--roll-back", "--undelete", str(DUMP)
        done = await own.run(*command)
        assert (done.exit_code, await own.names()) == (1, set())
        assert "default/b was flushed" in done.stderr
        monkeypatch.delattr(own.node.installed[DumpReader], "wait_for_hints")
        again = await own.run(*command)
        assert (again.exit_code, await own.names()) == (1, set())
        [before] = re.findall(r"--before=[^,]+", again.stderr)
        assert ((await own.run(*command, before)).exit_code, await own.names()) == (0, NAMES)


async def test_roll_back_holds_tombstones_while_it_skips_unselected_pages(monkeypatch):
    now_ms = STARTED_AT_MS
    states_in = restore_pages.RestoreSelection.states_in

    def slowly(keys, page):
        nonlocal now_ms
        now_ms += 200_000
        return states_in(keys, page)

    async with served(NAMES, wall_ms=lambda: now_ms) as own:
        monkeypatch.setattr(dump_reader, "PAGE_S", 0.0)
        await own.run("dump", str(DUMP))
        await own.bucket.delete_many(NAMES)
        monkeypatch.setattr(restore_pages.RestoreSelection, "states_in", slowly)
        monkeypatch.setattr(restore_pages, "RENEWAL_MS", 0)
        for name in ("k1", "k2"):
            selection = "--bucket", "b", "--key", name
            done = await own.run("restore", "--roll-back", "--undelete", *selection, str(DUMP))
            assert done.exit_code == 0, done.stderr
        assert await own.names() == {"k1", "k2"}


@pytest.mark.parametrize("is_rebuilt", [False, True])
async def test_missing_keys_return_only_with_undelete_once_the_cluster_has_had_them(is_rebuilt):
    async with served(NAMES) as source, served() as rebuilt:
        await source.run("dump", str(DUMP))
        target = rebuilt if is_rebuilt else source
        for part in (("--bucket", "b", "--key", "k1"), ("--bucket", "b", "--prefix", "k1"), ()):
            assert (await target.run("restore", *part, str(DUMP))).exit_code == 0
        assert await target.names() == NAMES
        assert (await target.run("bucket", "flush", "b", "--yes")).exit_code == 0
        for options in ((), ("--replace",), ("--roll-back",)):
            done = await target.run("restore", *options, str(DUMP))
            assert (done.exit_code, await target.names()) == (3, set())
            assert "12 keys were left out" in done.stderr
        assert (await target.run(*shlex.split(done.stderr.splitlines()[-1])[1:])).exit_code == 0
        assert await target.names() == NAMES
