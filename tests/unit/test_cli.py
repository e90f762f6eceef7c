"""The command line: help, usage errors, and the output of errors."""

import os
import re
import socket
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import click
import pytest
from aiohttp.test_utils import unused_port
from click.testing import CliRunner, Result
from rich.console import Console

from dynamo.cli import main
from dynamo.commands.key_requests import KeyTarget
from dynamo.commands.printing import ExitStatus

COMMANDS = main.list_commands(None)


def run(*arguments: str, stdin: bytes | None = None) -> Result:
    return CliRunner().invoke(main, arguments, input=stdin)


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[tuple[KeyTarget, dict[str, object]]]:
    """The calls of `dynamo.commands.key_requests`, without a cluster."""
    calls: list[tuple[KeyTarget, dict[str, object]]] = []

    async def put(target: KeyTarget, body: bytes, **how: object) -> ExitStatus:
        calls.append((target, {"body": body, **how}))
        return ExitStatus.DONE

    async def get(target: KeyTarget, **how: object) -> ExitStatus:
        calls.append((target, how))
        return ExitStatus.SIBLINGS

    monkeypatch.setattr("dynamo.commands.key_requests.put", put)
    monkeypatch.setattr("dynamo.commands.key_requests.get", get)
    monkeypatch.setattr("dynamo.commands.key_requests.delete", get)
    return calls


# -- help ----------------------------------------------------------------------------------------


def test_help_lists_each_command_once_with_demo_first() -> None:
    listed = re.findall(r"^  (\w[a-z-]*)  ", run("--help").output, re.M)
    assert sorted(listed) == main.list_commands(None)
    assert listed[0] == "demo"


@pytest.mark.parametrize("command", COMMANDS)
def test_every_command_help_has_example(command: str) -> None:
    shown = run(command, "--help")
    assert shown.exit_code == 0
    assert f"    dynamo {command} " in shown.output or f"    dynamo {command}\n" in shown.output


@pytest.mark.parametrize("name", ["", *sorted({*main.list_commands(None)} - {"chaos", "demo"})])
def test_help_does_not_truncate_command_summaries(name: str) -> None:
    shown = CliRunner().invoke(main, [*name.split(), "--help"], terminal_width=78)
    assert shown.exit_code == 0
    assert re.findall(r".*\.\.\.$", shown.output.partition("Commands:")[2], re.M) == []


@pytest.mark.parametrize("command", COMMANDS)
def test_every_option_has_help(command: str) -> None:
    found = main.get_command(click.Context(main), command)
    assert found is not None
    options = [param for param in found.params if isinstance(param, click.Option)]
    assert [option.name for option in options if not option.help] == []


@pytest.mark.slow
def test_python_m_dynamo_runs_cli() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "dynamo", "nonsense"], capture_output=True, text=True, check=False
    )
    assert done.returncode == 2
    assert "No such command 'nonsense'" in done.stderr


# -- errors --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("guess", "advice"),
    [
        ("ring", "`dynamo cluster status`"),
        ("start --nodes 3", "`dynamo up`"),
        ("stop", "Ctrl-C"),
        ("stats", "Did you mean 'status'?"),
        ("demo status", "`dynamo demo show`"),
        ("demo partition n1 n2", "`dynamo demo split "),
        ("demo stop", "Ctrl-C"),
        ("cluster up --nodes 3", "`dynamo up`"),
        ("demo --n 5", "set n_val under [cluster.bucket_defaults]"),
        ("demo -N5", "set n_val "),
        ("up --replicas=5", "set n_val "),
        ("up -w 1", "set w "),
        ("demo --fersh", "--fresh"),
    ],
)
def test_guessed_command_fails_with_advice(guess: str, advice: str) -> None:
    done = run(*guess.split())
    assert done.exit_code == 2
    assert advice in done.stderr


def test_advice_names_only_commands_that_exist() -> None:
    demo = main.get_command(click.Context(main), "demo")
    cluster = main.get_command(click.Context(main), "cluster")
    sentences = " ".join([*main.advice.values(), *demo.advice.values(), *cluster.advice.values()])
    for command in re.findall(r"`dynamo (.*?)`", sentences):
        assert run(*command.split(), "--help").exit_code == 0, command


def test_invalid_setting_prints_one_line_error(tmp_path: Path) -> None:
    path = tmp_path / "node.toml"
    path.write_text("[node]\nhtpp_port = 1\n")
    done = run("up", "--config", str(path))
    assert done.exit_code == 1
    assert done.stdout == ""
    assert done.stderr.count("\n") == 1
    assert all(text in done.stderr for text in (str(path), "htpp_port", "http_port"))


@pytest.mark.parametrize("taken", ["http_port", "rpc_port"])
def test_failed_start_creates_no_files(tmp_path: Path, taken: str) -> None:
    settings = tmp_path / "node.toml"
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        ports = {"http_port": unused_port(), "rpc_port": unused_port(), taken: port}
        lines = [f"{name} = {number}" for name, number in ports.items()]
        settings.write_text("\n".join(["[node]", 'node_id = "n1"', 'data_dir = "data"', *lines]))
        done = run("serve", "--config", str(settings))
    assert done.exit_code == 1
    assert f":{port} " in done.stderr
    assert list(tmp_path.iterdir()) == [settings]


def test_contradictory_settings_create_no_files(tmp_path: Path) -> None:
    settings = tmp_path / "node.toml"
    settings.write_text('[node]\nnode_id = "n1"\ndata_dir = "data"\nreplica_timeout_s = 61.0\n')
    done = run("serve", "--config", str(settings))
    assert (done.exit_code, "request_timeout_s" in done.stderr) == (1, True)
    assert list(tmp_path.iterdir()) == [settings]


def test_uncreatable_directory_prints_one_line_error(tmp_path: Path) -> None:
    none = tmp_path / "none"
    done = run("up", "--data-dir", str(none / "data"))
    assert done.exit_code == 1
    assert done.stderr.count("\n") == 1
    assert str(none / "data") in done.stderr


def test_base_port_too_high_is_rejected(tmp_path: Path) -> None:
    done = run("up", "--data-dir", str(tmp_path / "d"), "--base-port", "65000", "--nodes", "3")
    assert done.exit_code == 1
    assert "65000" in done.stderr
    assert "between 1 and 64533" in done.stderr


def test_unreachable_node_prints_one_line_error() -> None:
    # Nobody listens on port 1 of a loopback address.
    done = run("get", "--node", "http://127.0.0.1:1", "b", "k")
    assert done.exit_code == 1
    assert done.stderr.startswith("Error: ")
    assert done.stderr.count("\n") == 1
    assert "127.0.0.1:1" in done.stderr


def test_invalid_node_url_is_rejected() -> None:
    done = run("status", "--node", "ftp://h")
    assert done.exit_code == 1
    assert "ftp://h" in done.stderr


@pytest.mark.parametrize(
    "arguments",
    [
        ("put", "b", "k"),
        ("put", "b", "k", "v", "--file", __file__),
        ("get", "b", "k", "-r", "most"),
        ("get", "b"),
        ("get", "--node", "", "b", "k"),
        ("get", "--node", "h:1,,g:2", "b", "k"),
        ("get", "--timeout-s", "nan", "b", "k"),
        ("get", "--timeout-s", "inf", "b", "k"),
        ("up", "--nodes", "0"),
        ("up", "--base-port", "x"),
        ("serve",),
    ],
)
def test_usage_error_exits_with_2(arguments: tuple[str, ...]) -> None:
    assert run(*arguments).exit_code == 2


# -- what reaches the cluster --------------------------------------------------------------------


def test_command_result_sets_exit_code(asked: list[object]) -> None:
    assert run("get", "b", "k").exit_code == ExitStatus.SIBLINGS
    assert len(asked) == 1


def test_get_passes_nodes_and_options(asked: list[tuple[KeyTarget, dict[str, object]]]) -> None:
    run("get", "--node", "h:1,g:0", "--node", "http://i:2", "--type", "t", "-r", "2", "b", "k")
    (target, how) = asked[0]
    assert target.urls == ["http://h:1", "http://g:0", "http://i:2"]
    assert (target.bucket_type, target.bucket, target.key) == ("t", "b", "k")
    assert how == {"r": 2, "as_json": False, "allow_partial": False, "trace": None}


@pytest.mark.parametrize(
    "command", [("get", "b", "k"), ("put", "b", "k", "v"), ("delete", "b", "k")]
)
def test_trace_is_written_to_stderr(
    asked: list[tuple[KeyTarget, dict[str, object]]], command: tuple[str, ...]
) -> None:
    run(*command, "--trace")
    trace = asked[0][1]["trace"]
    assert isinstance(trace, Console)
    assert trace.stderr


def test_nodes_are_read_from_environment(
    asked: list[tuple[KeyTarget, dict[str, object]]], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DYNAMO_NODES", "h:1 http://i:2")
    run("get", "b", "k")
    assert asked[0][0].urls == ["http://h:1", "http://i:2"]


def test_put_argument_is_sent_as_text(asked: list[tuple[KeyTarget, dict[str, object]]]) -> None:
    run("put", "b", "k", "grün", "-w", "all", "--context", "AA==")
    assert asked[0][1] == {
        "body": "grün".encode(),
        "content_type": "text/plain; charset=utf-8",
        "ttl_s": None,
        "ttl_jitter": None,
        "indexes": {},
        "is_type_explicit": False,
        "keeps_attributes": False,
        "context": "AA==",
        "w": "all",
        "trace": None,
        "if_match": None,
        "if_absent": False,
    }


def test_put_reads_value_from_stdin(asked: list[tuple[KeyTarget, dict[str, object]]]) -> None:
    run("put", "b", "k", "-", stdin=b"\xff\n")
    assert asked[0][1]["body"] == b"\xff\n"
    assert asked[0][1]["content_type"] == "application/octet-stream"


@pytest.mark.parametrize(
    ("name", "options", "content_type"),
    [
        ("a.png", (), "image/png"),
        ("a.unheard-of", (), "application/octet-stream"),
        ("a.png", ("--content-type", "x/y"), "x/y"),
        ("a.json.gz", (), "application/gzip"),
        ("a.tgz", (), "application/gzip"),
        ("a.csv.bz2", (), "application/x-bzip2"),
        ("a.txt.xz", (), "application/x-xz"),
        ("a.html.br", (), "application/octet-stream"),
    ],
)
def test_put_guesses_content_type_from_filename(
    asked: list[tuple[KeyTarget, dict[str, object]]],
    tmp_path: Path,
    name: str,
    options: tuple[str, ...],
    content_type: str,
) -> None:
    (tmp_path / name).write_bytes(b"\x89PNG")
    run("put", "b", "k", "--file", str(tmp_path / name), *options)
    assert (asked[0][1]["body"], asked[0][1]["content_type"]) == (b"\x89PNG", content_type)


def test_put_rejects_a_value_that_no_node_can_store(asked, monkeypatch) -> None:
    monkeypatch.setattr("dynamo.commands.value_input.STATE_BYTES_MAX", 4)
    assert run("put", "b", "k", "-", stdin=b"1234").exit_code == 0
    done = run("put", "b", "k", "-", stdin=b"12345")
    assert (done.exit_code, "too large" in done.stderr, len(asked)) == (1, True, 1)


@pytest.mark.parametrize("command", [("put", "b", "k", "v"), ("delete", "b", "k")])
@pytest.mark.parametrize("etag", ["", " "])
def test_empty_if_match_is_rejected_before_any_request(asked, command, etag) -> None:
    done = run(*command, "--if-match", etag)
    assert (done.exit_code, "--if-match" in done.stderr, asked) == (1, True, [])


def test_bare_port_means_a_node_on_this_machine(asked) -> None:
    run("get", "--node", "8099,:8100,db1", "b", "k")
    assert asked[0][0].urls == ["http://127.0.0.1:8099", "http://127.0.0.1:8100", "http://db1"]


def test_import_error_names_the_file_argument(tmp_path: Path) -> None:
    assert "for 'FILE':" in run("import", "b", str(tmp_path / "missing")).stderr


def test_delete_help_explains_when_context_protects_newer_values() -> None:
    text = " ".join(run("delete", "--help").output.split())
    assert "only the values that the context covers are deleted" in text
    assert "newer values are deleted too" in text


@pytest.mark.slow
def test_serve_does_not_import_unneeded_modules() -> None:
    program = "import dynamo.cli, dynamo.serve, sys; print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert "dynamo.node.node" in done.stdout.split()
    needless = {"rich", "dynamo.client.client", "dynamo.bench.command", "hypothesis", "chaos"}
    assert needless & set(done.stdout.split()) == set()


def test_options_before_hints_subcommand_are_rejected() -> None:
    done = run("hints", "--node", "http://127.0.0.1:1", "wait")
    assert done.exit_code == 2


def test_hints_wait_help_has_example() -> None:
    shown = run("hints", "wait", "--help")
    assert shown.exit_code == 0
    assert "    dynamo hints wait\n" in shown.output


def test_chaos_forwards_arguments_and_exit_code() -> None:
    shown = run("chaos", "run", "--help")
    assert (shown.exit_code, shown.output.split()[:4]) == (0, ["Usage:", "dynamo", "chaos", "run"])
    assert run("chaos", "run", "no-such-experiment").exit_code == 2


@pytest.mark.parametrize("url", ["ftp://127.0.0.1", "127.0.0.1:99999", ","])
def test_invalid_url_error_names_environment_variable(url: str) -> None:
    done = CliRunner().invoke(main, ["get", "b", "k"], env={"DYNAMO_NODES": url})
    assert done.exit_code != 0
    assert "DYNAMO_NODES" in done.stderr


def test_arguments_are_not_expanded_on_windows(monkeypatch) -> None:
    monkeypatch.setattr(click.core, "os", SimpleNamespace(**{**vars(os), "name": "nt"}))
    monkeypatch.setattr(sys, "argv", ["dynamo", "$WORD"])
    with (
        CliRunner().isolation(env={"WORD": "expanded"}),
        pytest.raises(click.UsageError, match="WORD"),
    ):
        main(standalone_mode=False)
