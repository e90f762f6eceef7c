"""The commands for users, and the credentials of all commands, against a node with TLS."""

import asyncio
import json

import click
import pytest
from click.testing import CliRunner

from dynamo import credentials
from dynamo.cli import main
from dynamo.core.users.passwords import generate_password
from dynamo.credentials import read_login_file, write_login_file
from dynamo.errors import NotReady
from dynamo.node.membership.users import UserPublisher
from tests.support.http_client import serving
from tests.unit.http.nodes import running
from tests.unit.tls.certs import issued, loaded


@pytest.fixture
async def run(tmp_path, monkeypatch):
    """Runs a command line that must end with `status`, and returns its result."""
    monkeypatch.chdir(tmp_path)
    certificates = loaded(issued(tmp_path / "certs", "n1"))
    write_login_file("local-admin", "local-admin", "of this start")
    async with (
        running(logins="required") as node,
        serving(node, "of this start", certificates) as server,
    ):
        settings = f'[node]\nnode_id = "n1"\ndata_dir = "."\nhttp_port = {server.port}\n'
        (tmp_path / "node.toml").write_text(settings)
        usual = {"NODES": f"https://localhost:{server.port}", "CA_FILE": "certs/ca.pem"}

        async def run(line, status=0, typed=None, **variables):
            env = {f"DYNAMO_{name}": text for name, text in (usual | variables).items()}
            result = await asyncio.to_thread(CliRunner(env=env).invoke, main, line, typed)
            assert result.exit_code == status, result.output
            assert not isinstance(result.exception, Exception), result.exception
            return result

        yield run


async def test_grants_apply_until_revoked_or_user_is_removed(run):
    await run("user add shop --save shop --config node.toml")
    put = "put carts k v -w 1 --login-file shop"
    assert "dynamo grant" in (await run(put, 1)).stderr
    await run("grant riak_kv.get,riak_kv.put on default/carts to shop --config node.toml")
    await run(put)
    assert (await run("get carts k -r 1", LOGIN_FILE="shop")).stdout == "v"
    await run("revoke riak_kv.put on default carts from shop --config node.toml")
    await run(put, 1)
    await run("user limit shop 9 --config node.toml")
    shown = json.loads((await run("user show shop --json --config node.toml")).stdout)
    assert (len(shown["grants"]), shown["requests_per_s"]) == (1, 9)
    assert "shop" in (await run("user list --config node.toml")).stdout
    await run("user remove shop --config node.toml")
    assert "401" in (await run("get carts k --login-file shop", 1)).stderr


async def test_password_rotation_keeps_old_password_until_dropped(run):
    old = (await run("user add ann --admin --config node.toml")).stdout.strip()
    changed = await run("user password ann --keep-old --save new --user ann", PASSWORD=old)
    assert read_login_file("new")[1] not in changed.output
    assert "--drop-old" in (await run("user password ann --keep-old --login-file new", 1)).stderr
    await run("user list", USER="ann", PASSWORD=old)
    await run("user password ann --drop-old --login-file new")
    await run("user list", 1, USER="ann", PASSWORD=old)


async def test_ineffective_grant_or_revoke_warns_with_suggestion(run):
    async def warning_of(line):
        return (await run(f"{line} shop --config node.toml")).stderr

    await run("user add shop --config node.toml")
    assert "`default carts`" in await warning_of("grant riak_kv.get on carts to")
    assert "mean counters" in await warning_of("grant riak_kv.get on counter visits to")
    assert not await warning_of("grant riak_kv.get on default carts to")
    assert not await warning_of("grant riak_kv.get on any to")
    assert "broader" in await warning_of("revoke riak_kv.get on default carts from")


async def test_unacknowledged_user_change_lists_nodes(run, monkeypatch):
    async def publish(self, record):
        return ["n7"]

    monkeypatch.setattr(UserPublisher, "publish", publish)
    result = await run("user add shop --config node.toml", 5)
    assert "n7" in result.stderr
    assert result.stdout.startswith("dyn_")


async def test_usage_errors_change_nothing_and_suggest_remedy(run):
    for line, status, remedy in [
        ("user add shop --save node.toml", 1, "exists"),
        ("user add shop --choose", 2, "between 8 and 256"),
        ("user add shop --node localhost:1", 2, "--node cannot be combined"),
        ("user add shop --login-file local-admin", 2, "only one"),
        ("user show shop", 1, "does not exist"),
        ("grant get on any to shop", 1, "riak_kv.get"),
        ("grant riak_kv.get on default '' to shop", 2, "invalid syntax"),
        ("grant riak_kv.get on default/ to shop", 2, "invalid syntax"),
        ("revoke riak_kv.get on any to shop", 2, "from shop"),
    ]:
        assert remedy in (await run(f"{line} --config node.toml", status, "short\n")).stderr
    assert "--config" in (await run("user add shop", 1)).stderr
    assert "ca.pem" in (await run("user list", 1, CA_FILE="")).stderr
    assert "no users" in (await run("user list --config node.toml")).stdout


async def test_status_waits_only_for_login_file_of_starting_node(run, tmp_path, monkeypatch):
    assert "login file" in (await run("status --wait-s 3600 --login-file typo", 1)).stderr
    written, read_login, missed = tmp_path / "local-admin", credentials.read_login_file, []
    written.rename("later")

    def read_then_write(path):
        try:
            return read_login(path)
        except NotReady:
            missed.append((tmp_path / "later").rename(written))
            raise

    monkeypatch.setattr(credentials, "read_login_file", read_then_write)
    line = "status --json --wait-s 0.1 --config node.toml"
    result = await asyncio.to_thread(CliRunner().invoke, main, line)
    assert missed
    assert json.loads(result.stdout)


@pytest.mark.slow
async def test_all_node_commands_send_credentials(run):
    bench = "bench --keys 2 --connections 1 --warmup-s 0 --duration-s 2 --n 1 --json out"
    for line in (
        *("status", "hints", "tombstones", "divergence", "cluster status", "cluster upgrade --yes"),
        *("bucket-type list", "bucket show b", "buckets", "keys b", "locate b k", bench),
    ):
        await run(f"{line} --login-file local-admin")
    with open("out") as report:  # noqa: ASYNC230
        assert "credentials" not in json.load(report)["plan"]


def test_node_commands_share_login_options_without_password_flag():
    ctx, commands, asking = click.Context(main), [main], 0
    for command in commands:
        if isinstance(command, click.Group):
            commands += [command.get_command(ctx, name) for name in command.list_commands(ctx)]
        flags = {flag for param in command.params for flag in param.opts}
        assert "--password" not in flags
        if "--node" in flags:
            assert flags >= {"--user", "--login-file", "--ca-file", "--config"}, command
            asking += 1
    assert asking > 30


async def test_login_error_explains_that_no_users_exist_yet(run):
    write_login_file("early", "admin", "prepared ahead")
    assert "no users exist" in (await run("status --login-file early", 1)).stderr
    await run("user add other --config node.toml")
    assert "incorrect username or password" in (await run("status --login-file early", 1)).stderr


async def test_stdin_password_is_parsed_like_login_file(run):
    password = generate_password(bytes(32))
    await run("user add app --admin --choose --config node.toml", typed=f"\ufeff{password} \r\n")
    await run("user list", USER="app", PASSWORD=password)
