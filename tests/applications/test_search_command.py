"""`dynamo chaos search`, with the store's own command line and a shell as the application."""

import contextlib
import os
import shlex
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from chaos.clusters.local.ports import free_base_port, is_port_free

SEARCH = [sys.executable, "-m", "dynamo", "chaos", "search"]
BRIEF = ["--nodes", "3", "--fault", "lose-replies", "--pairs", "0", "--seeds", "0"]

CLIENT = """
import os, socket, sys
port = int(os.environ["DYNAMO_REDIS_URLS"].split(",")[0].rpartition(":")[2])
with socket.create_connection(("127.0.0.1", port)) as node:
    node.sendall(" ".join(sys.argv[1:]).encode() + b"\\r\\n")
    print(node.recv(99).split()[-1].decode())
"""
SEND = f"{shlex.quote(sys.executable)} -S client.py"


@pytest.fixture
def search(tmp_path):
    (tmp_path / "client.py").write_text(CLIENT)

    def run(*words):
        done = subprocess.run([*SEARCH, *words], cwd=tmp_path, capture_output=True, text=True)
        return done.returncode, done.stdout + done.stderr

    return run


def test_exit_status_of_check_command_determines_result(search):
    steps = ["--setup", f"{SEND} SET n 5", "--check", f"n=$({SEND} GET n); echo $n; [ $n = 6 ]"]
    status, output = search(*BRIEF, *steps, "--", "sh", "-c", f"{SEND} INCR n || {SEND} INCR n")
    assert status == 1, output
    assert "\n    7\n" in output
    command = shlex.split(output.partition("    dynamo chaos search ")[2].splitlines()[0])
    assert "0: lose-replies n1 at 1" in command
    assert search(*command)[0] == 1

    status, output = search(*BRIEF, *steps, "--", "sh", "-c", f"{SEND} SET n 6; exit 3")
    assert status == 0, output
    assert "every single fault at 1 request" in output


def test_exit_status_of_main_command_determines_result_if_there_is_no_check(search):
    assert search(*BRIEF, "--", *shlex.split(SEND), "INCR", "n")[0] == 1
    recover = "import os, urllib.request as u; u.urlopen(os.environ['DYNAMO_RECOVER_URL'])"
    work = f"{SEND} INCR n; {shlex.join([sys.executable, '-c', recover])} && {SEND} GET n"
    status, output = search("--replay", "0: kill n1 at 1 for 900s", "--", "sh", "-c", work)
    assert status == 0, output


def test_command_runs_without_the_update_queue(search):
    work = f'{SEND} INCR n && [ "$DYNAMO_QUEUE_UPDATES" = 0 ]'
    status, output = search("--nodes", "3", "--replay", "0:", "--", "sh", "-c", work)
    assert status == 0, output


def test_killed_command_sends_no_further_requests(search):
    work = f"trap '{SEND} DEL lock' EXIT; {SEND} SET lock 1"
    check = f"{SEND} EXISTS lock | grep -x :0"
    status, output = search(*BRIEF, "--kill-caller", "--check", check, "--", "sh", "-c", work)
    assert status == 1, output
    assert "kill-caller at 1" in output


@pytest.mark.parametrize(
    ("words", "status", "message"),
    [
        (["--", "true"], 125, "did not send any requests"),
        (["--", "false"], 125, "fails without any fault"),
        (["--setup", "exit 4", "--", "true"], 125, "the setup command exited with status 4"),
        (["--", "no-such-program"], 127, "command not found"),
        (["--kill-caller", "--", "true"], 2, "requires --check"),
        (["--replay", "kill n1", "--", "true"], 2, "invalid replay string"),
    ],
)
def test_invalid_or_inconclusive_fault_search_exits_with_error(search, words, status, message):
    actual_status, output = search(*words)
    assert actual_status == status, output
    assert message in " ".join(output.split())


def find_processes(mark):
    found = []
    for folder in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            found += [folder.name] * (mark.encode() in (folder / "environ").read_bytes())
    return found


def wait_until(holds):
    deadline_s = time.monotonic() + 200
    while not holds():
        assert time.monotonic() < deadline_s
        time.sleep(0.05)


_COVERED = pytest.mark.costly(
    "applications/test_isolation.py", "test_hanging_test_times_out_without_process_isolation"
)


@pytest.mark.parametrize(
    "end", ["SIGINT", "SIGTERM", "SIGKILL", pytest.param("hang", marks=_COVERED), "crash"]
)
def test_fault_search_does_not_leak_processes_or_ports(tmp_path, end):
    base_port, mark = free_base_port(3), f"search-{os.getpid()}-{end}"
    daemon = "" if end in ("SIGKILL", "crash") else "setsid sleep 900 &"
    last = "kill -9 $PPID; sleep 900" if end == "crash" else "sleep 900"
    work = f"trap '' INT TERM; (sleep 900 &); {daemon} touch started; {last}"
    timeout = ["--timeout", "5" if end == "hang" else "600"]
    with subprocess.Popen(
        [*SEARCH, "--nodes", "3", "--base-port", str(base_port), *timeout, "--", "sh", "-c", work],
        cwd=tmp_path,
        env=os.environ | {"MARK": mark},
        stdout=subprocess.DEVNULL,
    ) as process:
        wait_until((tmp_path / "started").exists)
        if end.startswith("SIG"):
            process.send_signal(signal.Signals[end])
        assert process.wait() == {"SIGINT": 130, "SIGTERM": 143, "SIGKILL": -9}.get(end, 125)
    wait_until(lambda: not find_processes(mark))
    # A dying process loses its environment, and so its mark, before it closes its ports.
    wait_until(lambda: is_port_free(base_port))


@pytest.mark.parametrize(
    ("ci", "flags", "expected_status", "message"),
    [
        ("false", [], 0, "WARNING: incomplete fault search"),
        ("", ["--require-complete"], 125, "inconclusive"),
        ("true", [], 125, "inconclusive"),
        ("true", ["--allow-incomplete"], 0, "WARNING: incomplete fault search"),
    ],
)
def test_exhausted_budget_warns_or_fails(search, monkeypatch, ci, flags, expected_status, message):
    monkeypatch.setenv("CI", ci)
    work = f"{SEND} SET n 1; sleep 1"
    status, output = search(*BRIEF, "--budget", "1", *flags, "--", "sh", "-c", work)
    assert status == expected_status, output
    assert f"{message}: the 1 s time budget ran out after 0 of" in output
