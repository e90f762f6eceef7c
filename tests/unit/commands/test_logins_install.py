"""The script `logins/install` of a prepared directory, against a real node.

A shell function takes the place of SSH, and passes each command to this process.
"""

import asyncio
import json
import os
import shlex
from contextlib import asynccontextmanager

import pytest
from click.testing import CliRunner

from dynamo.cli import main
from dynamo.credentials import write_login_file
from tests.support.http_client import serving
from tests.unit.http.nodes import running

pytestmark = [pytest.mark.linux, pytest.mark.slow]

_SSH = """ssh() {
  shift 2
  typed=
  case "$*" in *--choose*) read -r typed ;; esac
  echo "$*|$typed" >&3
  read -r code output <&4
  echo "$output"
  return "$code"
}
exec 3>&1 4<&0 >/dev/null </dev/null
. "$0"
"""


class Deployment:
    async def dynamo(self, line, typed=None):
        words = [*shlex.split(line), "--config", "node.toml"]
        return await asyncio.to_thread(CliRunner().invoke, main, words, typed)

    async def change(self, line):
        result = await self.dynamo(line)
        assert result.exit_code == 0, result.output

    async def permissions(self):
        users = json.loads((await self.dynamo("user list --json")).stdout)["users"]
        return {user["name"]: {grant["permission"] for grant in user["grants"]} for user in users}

    async def install(self, fails_at=None, status=255, users=()):
        """Run the script. The command that contains `fails_at` takes effect only with status 5."""
        pipe = asyncio.subprocess.PIPE
        script = await asyncio.create_subprocess_exec(
            "sh", "-c", _SSH, "shop/logins/install", *users, stdin=pipe, stdout=pipe
        )
        async for request in script.stdout:
            line, _, typed = request.decode().partition(" --config /etc/dynamo/node.toml|")
            fails = fails_at is not None and fails_at in line
            reply = "0"
            if not line.startswith("status") and (not fails or status == 5):
                result = await self.dynamo(line, typed)
                reply = f"{result.exit_code} {' '.join(result.output.split())}"
            if fails:
                reply = str(status)
            script.stdin.write(f"{reply}\n".encode())
        await script.communicate()
        return script.returncode


@asynccontextmanager
async def new_cluster(folder):
    async with running(logins="required") as node, serving(node, "of this start") as server:
        settings = f'[node]\nnode_id = "n1"\ndata_dir = "."\nhttp_port = {server.port}\n'
        (folder / "node.toml").write_text(settings)
        yield


@pytest.fixture
async def shop(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)
    monkeypatch.chdir(tmp_path)
    arguments = "prepare shop db1 db2 db3 --partitions 8 --balancer front --route-by-key"
    assert CliRunner().invoke(main, arguments).exit_code == 0
    write_login_file("local-admin", "local-admin", "of this start")
    async with new_cluster(tmp_path):
        yield Deployment()


async def test_rerun_restores_neither_grants_nor_users(shop):
    assert await shop.install() == 0
    initial = await shop.permissions()
    assert initial.keys() == {"admin", "app", "prometheus", "dump", "haproxy"}
    assert {"riak_kv.delete", "dynamo.publish"} < initial["app"] < initial["admin"]

    await shop.change("revoke riak_kv.delete on any from app")
    await shop.change("revoke dynamo.observe on any from prometheus")
    await shop.change("user remove dump")
    reduced = await shop.permissions()
    assert await shop.install() == 0
    assert await shop.permissions() == reduced

    for user in reduced:
        await shop.change(f"user remove {user}")
    assert await shop.install() == 0
    assert await shop.permissions() == {}


async def test_rebuilt_cluster_gets_only_the_users_that_are_named(shop, tmp_path, capfd):
    assert await shop.install() == 0
    await shop.change("user remove app")
    assert CliRunner().invoke(main, "prepare shop").exit_code == 0
    async with new_cluster(tmp_path):
        assert await shop.install() == 1
        assert "admin app dump haproxy prometheus\n" in capfd.readouterr().err
        assert await shop.permissions() == {}
        assert await shop.install(users=["admin", "dump"]) == 0
        assert (await shop.permissions()).keys() == {"admin", "dump"}


@pytest.mark.parametrize(("fails_at", "status"), [("dynamo.publish", 255), ("riak_kv.delete", 5)])
async def test_rerun_after_a_failure_makes_only_the_remaining_grants(shop, fails_at, status):
    assert await shop.install(fails_at, status) == status
    await shop.change("revoke riak_kv.delete on any from app")
    assert await shop.install() == 0
    permissions = await shop.permissions()
    assert "dynamo.publish" in permissions["app"]
    assert "riak_kv.delete" not in permissions["app"]
    assert permissions["prometheus"] == {"dynamo.observe"}


async def test_user_is_not_added_if_the_node_does_not_say_that_it_is_new(shop):
    assert await shop.install(fails_at="user show app") == 1
    assert (await shop.permissions()).keys() == {"admin"}
