"""config/dump.sh, with its paths moved to a temporary directory."""

import os
import shlex
import subprocess
import sys

import pytest
from prometheus_client.parser import text_string_to_metric_families

from chaos.clusters.local.ports import free_ports
from tests.deployment.hosts import ROOT


@pytest.mark.parametrize(("command", "succeeds"), [("true", True), ("false", False)])
def test_old_dumps_are_pruned_only_after_successful_dump(command, succeeds, tmp_path):
    script = (ROOT / "config/dump.sh").read_text().replace("/opt/dynamo/bin/dynamo", command)
    script = script.replace("=/var/", "=./")
    (dumps := tmp_path / "backups/dynamo").mkdir(parents=True)
    (recent := dumps / "recent.dump").touch()
    (old := dumps / "old.dump").touch()
    os.utime(old, (0, 0))

    result = subprocess.run(["sh", "-c", script], cwd=tmp_path, timeout=60, check=False)

    assert (result.returncode == 0, old.exists(), recent.exists()) == (succeeds, not succeeds, True)
    published = "".join(path.read_text() for path in tmp_path.rglob("*.prom"))
    names = [family.name for family in text_string_to_metric_families(published)]
    assert names == (["dynamo_dump_last_success_timestamp_seconds"] if succeeds else [])


@pytest.mark.parametrize(("suffix", "kept"), [(".partial", []), ("", ["failed-verification.dump"])])
def test_failed_dumps_do_not_accumulate(suffix, kept, tmp_path):
    script = (ROOT / "config/dump.sh").read_text().replace("/opt/dynamo/bin/dynamo", "fail")
    script = f'fail() {{ touch "$3{suffix}"; return 1; }}\n' + script.replace("=/var/", "=./")
    (dumps := tmp_path / "backups/dynamo").mkdir(parents=True)
    (dumps / "running.dump.partial").touch()
    (killed := dumps / "killed.dump.partial").touch()
    os.utime(killed, (0, 0))

    result = subprocess.run(["sh", "-c", script], cwd=tmp_path, timeout=60, check=False)

    assert result.returncode == 1
    assert sorted(path.name for path in dumps.iterdir()) == [*kept, "running.dump.partial"]


def test_incomplete_dump_replaces_only_incomplete_dumps(tmp_path):
    script = (ROOT / "config/dump.sh").read_text().replace("/opt/dynamo/bin/dynamo", "degraded")
    command = 'degraded() { if [ "$1" = dump ]; then touch "$3"; return 3; fi; }\n'
    script = command + script.replace("=/var/", "=./")
    (dumps := tmp_path / "backups/dynamo").mkdir(parents=True)
    for name in ("old.dump", "old.incomplete.dump"):
        (dumps / name).touch()
        os.utime(dumps / name, (0, 0))

    subprocess.run(["sh", "-c", script], cwd=tmp_path, timeout=60, check=True)

    new, old = sorted(dumps.iterdir())
    assert (new.suffixes, old.name) == ([".incomplete", ".dump"], "old.dump")


@pytest.mark.parametrize(
    ("message", "status"),
    [("", 0), ("warning: n3 is slow\n", 0), ("warning: n3 is down\n", 3), ("Error: no\n", 1)],
)
def test_only_warnings_and_errors_are_printed(message, status, tmp_path):
    script = (ROOT / "config/dump.sh").read_text().replace("/opt/dynamo/bin/dynamo", "talk")
    command = f"""talk() {{
        if [ "$1" = restore ]; then echo 'checking: 50%, 1 key' >&2; return; fi
        touch "$3"
        echo 'dumping: 50%, 1 key' >&2
        printf %s '{message}' >&2
        echo "dumped 2 keys to $3, 0.0 MB"
        return {status}
    }}
    """
    (tmp_path / "backups/dynamo").mkdir(parents=True)

    result = subprocess.run(
        ["sh", "-c", command + script.replace("=/var/", "=./")],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )

    assert (result.stderr, bool(result.stdout)) == (message, status != 0)


@pytest.mark.parametrize("status", [0, 3], ids=["complete", "incomplete"])
def test_dump_that_cannot_be_read_back_replaces_no_dump(status, tmp_path):
    script = (ROOT / "config/dump.sh").read_text().replace("/opt/dynamo/bin/dynamo", "damage")
    command = f"""damage() {{
        if [ "$1" = dump ]; then echo damaged >"$3"; return {status}; fi
        env -u DYNAMO_LOGIN_FILE -u DYNAMO_CA_FILE DYNAMO_NODES=127.0.0.1:{free_ports(1)[0]} \\
            {shlex.quote(sys.executable)} -m dynamo "$@"
    }}
    """
    (dumps := tmp_path / "backups/dynamo").mkdir(parents=True)
    old_names = {"old.dump", "old.incomplete.dump"}
    for name in old_names:
        (dumps / name).touch()
        os.utime(dumps / name, (0, 0))

    result = subprocess.run(
        ["sh", "-c", command + script.replace("=/var/", "=./")],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )

    assert (result.returncode, "cannot use" in result.stderr) == (1, True), result.stderr
    assert {path.name for path in dumps.iterdir()} == {*old_names, "failed-verification.dump"}
    assert not list(tmp_path.rglob("*.prom"))
