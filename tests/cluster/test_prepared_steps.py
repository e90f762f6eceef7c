"""The steps that `dynamo prepare` prints, on real nodes, and its handling of old directories.

Local directories and processes take the place of SSH and systemd, and the admin host's services
are not installed. `tests/deployment` covers those.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.printed_steps import follow_steps
from tests.support.processes import free_base_port
from tests.support.releases import NEW

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.linux,
    pytest.mark.thorough,
    pytest.mark.timeout(900),
]

HOSTS = ("127.0.0.1", "127.0.0.2", "127.0.0.3")


class AdminHost:
    def __init__(self, home):
        self._home = home
        self._services = {}
        self._profile = ""
        self._environment = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}

    def prepare_and_follow(self, arguments):
        follow_steps(self.run(f"dynamo prepare shop {arguments}"), self.run)

    def run(self, step):
        return "".join(map(self._run_command, step.split(" && ")))

    def members(self):
        status = json.loads(self.run("dynamo cluster status --json"))
        assert (status["waiting"], status["moves"]) == ([], [])
        return {node["node"] for node in status["nodes"] if node["copies_now"]}

    def stop(self, host):
        with self._services.pop(host) as service:
            service.terminate()

    def stop_all(self):
        for host in list(self._services):
            self.stop(host)

    def _run_command(self, command):
        match shlex.split(command):
            case [".", _]:
                self._profile = command
            case ["scp", "-r", folder, target]:
                installed = self._home / target.removesuffix(":")
                shutil.copytree(self._home / folder, installed, dirs_exist_ok=True)
                settings = installed / "node.toml"
                data_dir = f"{installed}-data"
                settings.write_text(settings.read_text().replace("/var/lib/dynamo", data_dir))
            case ["ssh", host, "systemctl", "restart", "dynamo"]:
                self.stop(host)
                self._start(host)
            case ["ssh", host, "systemctl", "disable", "dynamo"]:
                assert host not in self._services
            case ["ssh", host, script] if script.endswith("/install"):
                if host not in self._services:
                    self._start(host)
            case ["shop/logins/install"]:
                self._add_administrator()
            case ["shop/prometheus/install" | "shop/dump/install" as script]:
                assert os.access(self._home / script, os.X_OK)
            case ["dynamo" | "sed", *_]:
                return self._shell(command)
            case _:
                pytest.fail(f"unexpected step: {command}")
        return ""

    def _shell(self, command):
        result = subprocess.run(
            ["sh", "-ec", f"{self._profile}\n{command}"],
            cwd=self._home,
            env=self._environment,
            capture_output=True,
            text=True,
            check=False,
        )
        assert result.returncode == 0, (command, result.stdout, result.stderr)
        return result.stdout

    def _start(self, host):
        unit = (self._home / host / "dynamo.service").read_text()
        arguments = re.search(r"(?m)^ExecStart=\S+ (.*)", unit)[1].replace("/etc/dynamo", host)
        self._services[host] = subprocess.Popen(
            [*NEW, *arguments.split(), "--stop-on-eof"],
            cwd=self._home,
            env=self._environment,
            stdin=subprocess.PIPE,
        )

    def _add_administrator(self):
        config = f"--config {HOSTS[0]}/node.toml"
        self._shell(f"dynamo status --wait-s 120 {config}")
        password = "cut -d: -f2- shop/logins/admin.login"
        self._shell(f"{password} | dynamo user add admin --admin --choose {config}")


@pytest.fixture
def admin(tmp_path):
    host = AdminHost(tmp_path)
    yield host
    host.stop_all()


def test_printed_steps_add_cores_replace_a_dead_machine_and_add_another(admin):
    base_port = free_base_port(8)
    ports = [
        f"--{name}-port={base_port + 2 * offset}"
        for offset, name in enumerate(("http", "redis", "rpc", "link"))
    ]
    admin.prepare_and_follow(shlex.join([*HOSTS, *ports, "--processes=1", "--partitions=16"]))
    for host in HOSTS:
        admin.run(f"dynamo status --wait-s 120 --node https://{host}:{base_port}")
    admin.run("dynamo cluster status --wait-s 300 && dynamo put carts alice milk")

    admin.prepare_and_follow("--processes 2")
    survivors = {"n2", "n2-2", "n3", "n3-2"}
    assert admin.members() == {"n1", "n1-2", *survivors}

    admin.stop(HOSTS[0])
    admin.prepare_and_follow("127.0.0.4 --without n1")
    assert admin.members() == {*survivors, "n4", "n4-2"}

    admin.prepare_and_follow("127.0.0.5")
    assert admin.members() == {*survivors, "n4", "n4-2", "n5", "n5-2"}
    assert admin.run("dynamo get carts alice").strip() == "milk"


def texts_in(shop):
    return {path.relative_to(shop): path.read_text() for path in shop.rglob("*") if path.is_file()}


def ports_and_paths(text):
    code = re.sub(r"(?m)^\s*(#|--).*", "", text)
    return set(re.findall(r"[\d.]*:\d{4,5}\b|port\W+\d+|/(?:etc|var|opt|run)/[\w./-]+", code))


@pytest.mark.parametrize(
    "options", ["--partitions 64", "--processes 4", "--processes 2 --route-by-key --rpc-port 7000"]
)
def test_rerun_keeps_the_ports_and_paths_of_the_previous_release(old, tmp_path, options):
    shop = tmp_path / "shop"
    arguments = ["prepare", shop, *HOSTS, "--balancer", "127.0.0.10", *options.split()]
    subprocess.run([*old, *arguments], check=True)
    before = texts_in(shop)

    subprocess.run([*NEW, *arguments], check=True)
    after = texts_in(shop)
    for path, text in before.items():
        assert ports_and_paths(text) <= ports_and_paths(after[path]), path
        if path.parts[0] in ("n1", "n2", "n3", "admin.env"):
            assert after[path] == text

    subprocess.run([*NEW, "prepare", shop, *HOSTS, "127.0.0.4", "--processes=5"], check=True)
    after = texts_in(shop)
    for path, text in before.items():
        assert ports_and_paths(text) <= ports_and_paths(after[path]), path
    added = ports_and_paths(after[Path("n4/node.toml")])
    assert added == ports_and_paths(before[Path("n1/node.toml")])
    subprocess.run([*old, "prepare", shop], check=True)


def test_rerun_keeps_the_credentials_and_edits_of_the_previous_release(old, tmp_path):
    shop = tmp_path / "shop"
    options = "--balancer 127.0.0.10 --route-by-key --processes 2 --rpc-port 7000 --http-port 7100"
    subprocess.run([*old, "prepare", shop, *HOSTS, *options.split()], check=True)
    subprocess.run([*old, "prepare", shop, "127.0.0.4", "--without", "n1"], check=True)
    edits = {
        "n2/node.toml": "weight = 2  # a larger disk\n",
        "n3/dynamo.service": "[Service]\nMemoryMax=4G\n",
        "haproxy/haproxy.cfg": "# reviewed\n",
        "prometheus/prometheus.yml": "# reviewed\n",
        "dump/nightly": 'rsync -a "$dumps" vault:\n',
    }
    for path, text in edits.items():
        (shop / path).write_text((shop / path).read_text() + text)
    before = texts_in(shop)

    subprocess.run([*NEW, "prepare", shop], check=True)
    after = texts_in(shop)
    for path, text in before.items():
        is_secret = path.suffix in (".login", ".pem", ".key")
        if is_secret or str(path) in edits or path.parts[0] in ("n1", "n2", "n3", "n4"):
            assert after[path] == text, path
        else:
            assert ports_and_paths(text) <= ports_and_paths(after[path]), path

    subprocess.run([*NEW, "prepare", shop], check=True)
    assert texts_in(shop) == after
    subprocess.run([*old, "prepare", shop], check=True)
