"""What keeps a node from starting, and what `dynamo serve --check` reports."""

import os
import socket
import stat
import tempfile
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.errors import ConfigError, DynamoError
from dynamo.files.private_files import require_private_key
from dynamo.local import startup_checks
from dynamo.local.startup_checks import check_startup
from dynamo.net.ports import Port
from dynamo.storage.disk.directory import DataDirectory
from dynamo.storage.disk.privacy import make_private, require_privacy_possible

NODE_ACCOUNT = 4321


@pytest.fixture
def home():
    """A directory that every account can enter, unlike pytest's own."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        Path(name).chmod(0o755)
        yield Path(name)


@pytest.fixture
def free_ports(monkeypatch):
    monkeypatch.setattr(Port, "require_free", lambda *_, **__: None)


def settings_file(home, text=""):
    (path := home / "node.toml").write_text(f'[node]\nnode_id = "n1"\ndata_dir = "data"\n{text}')
    return path


def data_directory(home, node_id="n1"):
    return DataDirectory(home / "data", cluster="dynamo", node_id=node_id, partitions=256)


def problems(path, environment=(), **options):
    try:
        check_startup(path, dict(environment), **options)
    except DynamoError as error:
        return str(error).split("\n* ")[1:] or [str(error)]
    return []


def mode_of(path):
    return stat.S_IMODE(path.stat().st_mode)


@pytest.mark.parametrize(
    "text",
    ['http_host = "db.test"', 'http_host = "db.test"\nlogins = "trial"', 'rpc_host = "db.test"'],
)
def test_open_port_requires_the_setting_or_its_variable(home, free_ports, text):
    [problem] = problems(settings_file(home, text))
    assert "DYNAMO_ALLOW_OPEN_ACCESS=true" in problem
    assert problems(settings_file(home, text), {"DYNAMO_ALLOW_OPEN_ACCESS": "true"}) == []
    assert problems(settings_file(home, f"{text}\nallow_open_access = true")) == []


@pytest.mark.parametrize("mount_point", ["", "/data/engine", "/data/processes/2"])
def test_network_file_system_requires_the_setting(home, free_ports, monkeypatch, mount_point):
    table = [(Path(f"{home.resolve()}{mount_point}"), "nfs4")]
    monkeypatch.setattr(startup_checks, "read_mount_table", lambda: table)
    [problem] = problems(settings_file(home), processes=2)
    assert "nfs4" in problem
    assert problems(settings_file(home, "allow_network_file_system = true"), processes=2) == []


def test_all_problems_are_reported_at_once_and_nothing_changes(home, free_ports):
    data_directory(home, "other").close()
    (home / "data").chmod(0o755)
    (home / "web.pem").touch()
    (home / "web.pem").chmod(0o644)
    text = 'http_host = "db.test"\nhttp_cert = "web.pem"\nzome = "a"\nweight = -1\njoin = "now"'
    path = settings_file(home, text)
    before = {file: file.stat().st_ctime_ns for file in home.rglob("*")}

    found = problems(path, {"DYNAMO_LOGIN": "required"}, may_be_running=True)

    causes = ["zome", "weight", "join", "DYNAMO_LOGIN", "db.test", "web.pem", "'other'"]
    assert [cause in problem for cause, problem in zip(causes, found, strict=True)] == [True] * 7
    assert {file: file.stat().st_ctime_ns for file in home.rglob("*")} == before


def test_default_of_an_invalid_setting_causes_no_further_problem(home, free_ports):
    assert len(problems(settings_file(home, 'http_host = "db.test"\nlogins = "yes"'))) == 1


def test_stray_characters_stop_only_a_node_without_data(home, free_ports):
    environment = {"DYNAMO_ZONE": "$(ZONE)"}
    assert len(problems(settings_file(home), environment)) == 1
    data_directory(home).close()
    _, [warning] = check_startup(settings_file(home), environment)
    assert "DYNAMO_ZONE" in warning


def test_key_of_the_authority_is_refused_on_a_node(home, free_ports):
    CliRunner().invoke(main, ["cert", "create", str(home / "certs"), "--cluster", "dynamo", "n1"])
    path = settings_file(home, 'certs_dir = "certs/n1"')
    assert problems(path) == []
    (home / "certs/n1/ca.key").touch()
    assert "ca.key" in problems(path)[0]


def test_check_accepts_ports_in_use_only_while_the_node_runs(home):
    with (
        socket.create_server(("127.0.0.1", 0)) as http,
        socket.create_server(("127.0.0.1", 0)) as rpc,
    ):
        text = f"http_port = {http.getsockname()[1]}\nrpc_port = {rpc.getsockname()[1]}"
        command = ["serve", "--check", "--config", str(settings_file(home, text))]
        assert "2 problems" in CliRunner().invoke(main, command).output
        with closing(data_directory(home)) as directory:
            assert CliRunner().invoke(main, command).exit_code == 0
            directory.raise_level(12)
            assert "node runs at feature level 12" in CliRunner().invoke(main, command).output


@pytest.mark.parametrize(
    ("cluster", "named"),
    [
        ("", {"siblings", "count machines", "--claims"}),
        ("bucket_defaults = { allow_mult = false }", {"count machines", "--claims"}),
        (
            "bucket_defaults = { last_write_wins = true }",
            {"siblings", "count machines", "--claims"},
        ),
        ('quorum_unit = "node"', {"siblings", "--claims"}),
    ],
)
@pytest.mark.usefixtures("free_ports")
def test_old_data_needs_consent_to_the_changes_that_the_settings_allow(home, cluster, named):
    with closing(data_directory(home)) as directory:
        directory.raise_level(12)
    path = settings_file(home, f"[cluster]\n{cluster}")
    [problem] = problems(path)
    changes = ("siblings", "count machines", "--claims")
    assert {change for change in changes if change in problem} == named
    assert "DYNAMO_ALLOW_CONVERSION=14" in problem
    for consent in "14", "true":
        assert problems(path, {"DYNAMO_ALLOW_CONVERSION": consent}) == []
    assert problems(path, {"DYNAMO_ALLOW_CONVERSION": "15"}) == [problem]


@pytest.mark.parametrize(
    ("owner", "mode", "is_accepted"),
    [
        (NODE_ACCOUNT, 0o600, True),
        (NODE_ACCOUNT, 0o640, False),
        (NODE_ACCOUNT, 0o604, False),
        (0, 0o440, True),
        (0, 0o640, True),
        (0, 0o660, False),
        (0, 0o644, False),
        (0, 0o444, False),
    ],
)
def test_group_may_read_only_a_key_that_the_node_does_not_own(
    home, monkeypatch, owner, mode, is_accepted
):
    (key := home / "tls.key").touch()
    real_stat = Path.stat
    faked = os.stat_result((stat.S_IFREG | mode, 0, 0, 1, owner, 0, 0, 0, 0, 0))
    with monkeypatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: NODE_ACCOUNT)
        patch.setattr(
            Path,
            "stat",
            lambda path, **more: faked if path.name == key.name else real_stat(path, **more),
        )
        if is_accepted:
            require_private_key(key)
        else:
            with pytest.raises(ConfigError, match=f"chmod.*Compose.*chown {NODE_ACCOUNT} FILE"):
                require_private_key(key)


@pytest.mark.parametrize(("before", "after"), [(0o755, 0o700), (0o777, 0o700), (0o750, 0o750)])
def test_data_directory_is_closed_to_others_but_keeps_a_chosen_group(home, before, after):
    (store := home / "data/engine").mkdir(parents=True)
    store.chmod(0o755)
    store.parent.chmod(before)
    assert make_private(store.parent)
    assert mode_of(store.parent) == after


def test_store_is_closed_if_its_volume_belongs_to_another_account(home, monkeypatch):
    (store := home / "data/engine").mkdir(parents=True)
    for path in (store, store.parent):
        path.chmod(0o775)
    with monkeypatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: store.stat().st_uid + 1)
        with pytest.raises(DynamoError, match="chmod o-rwx"):
            require_privacy_possible(store.parent)

    def chmod(path, mode):
        if path != store:
            raise PermissionError
        os.chmod(path, mode)

    with monkeypatch.context() as patch:
        patch.setattr(Path, "chmod", chmod)
        assert make_private(store.parent)
    assert (mode_of(store.parent), mode_of(store)) == (0o775, 0o700)
