"""The image is built, and runs as compose.yaml and kubernetes.yaml say, without their engines.

The base image is the Debian of these tests. A container is its root, read-only, under
`systemd-nspawn`, with a network namespace, and its names in /etc/hosts.
"""

import json
import os
import re
import shutil
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest
import yaml

from tests.deployment.hosts import ROOT, container, first_process, network, run, until

pytestmark = [pytest.mark.thorough, pytest.mark.linux, pytest.mark.timeout(1800)]

LOCAL = ("--config", "/etc/dynamo/node.toml")


@pytest.fixture(scope="module")
def image(debian, tmp_path_factory):
    """The root of the image, and its settings."""
    home = tmp_path_factory.mktemp("images")
    buildah = partial(run, "buildah", "--root", home / "root", "--runroot", home / "run")
    try:
        base = buildah("from", "scratch").strip()
        buildah("add", base, debian, "/")
        buildah("config", "--env", "PATH=/usr/sbin:/usr/bin", base)
        buildah("commit", "--rm", "--disable-compression", base, "base")
        buildah(
            *("build", "--format=docker", "--isolation=chroot", "--pull-never", "-t", "dynamo"),
            *("--build-arg=BASE=localhost/base", "-f", ROOT / "config/Containerfile", ROOT),
        )
        settings = json.loads(buildah("inspect", "--type=image", "dynamo"))["Docker"]["config"]
        yield buildah("mount", buildah("from", "--pull-never", "dynamo").strip()).strip(), settings
    finally:
        buildah("rm", "--all")
        buildah("rmi", "--all", "--force")


class Engine:
    """Runs containers with these host names."""

    def __init__(self, stack, image, home, hosts):
        self._stack, (self._root, self.settings), self._home = stack, image, home
        self._user = self.settings["User"].partition(":")[0]
        addresses = {f"10.0.0.{number}": host for number, host in enumerate(hosts, start=1)}
        made = stack.enter_context(network(addresses))
        self._namespaces = {host: made[address] for address, host in addresses.items()}
        (home / "hosts").write_text("".join(f"{a} {host}\n" for a, host in addresses.items()))
        self._running = {}

    def volume(self, name):
        (path := self._home / name).mkdir(exist_ok=True)
        os.chown(path, 0, int(self._user))
        path.chmod(0o2770)
        return path

    def start(self, host, command, variables, volumes):
        variables = dict(one.split("=", 1) for one in self.settings["Env"]) | variables
        nspawn = container(
            *(self._namespaces[host], self._root, "--read-only", "--pipe", "--kill-signal=TERM"),
            *(f"--user={self._user}", "--no-new-privileges=yes"),
            f"--bind-ro={self._home / 'hosts'}:/etc/hosts",
            *(f"--bind={self.volume(name)}:{path}" for name, path in volumes.items()),
            *(f"--setenv={name}={value}" for name, value in variables.items()),
            *command,
            log=self._home / f"{host}.log",
        )
        process = self._stack.enter_context(nspawn)
        self._running[host] = process, variables
        return process

    def do(self, host, *command):
        """As `docker exec`."""
        process, variables = self._running[host]
        enter = (shutil.which("nsenter"), "-a", "-t", first_process(process, "dynamo"))
        return run(*enter, "-S", self._user, "-G", self._user, *command, env=variables)

    def until_ready(self, host):
        until(lambda: self.do(host, *self.settings["Healthcheck"]["Test"][1:]) == "")


@contextmanager
def engine_for(image, home, hosts):
    with ExitStack() as stack:
        yield Engine(stack, image, home, hosts)


def test_compose_nodes_form_cluster_and_stop_cleanly(image, tmp_path):
    services = yaml.safe_load((ROOT / "config/compose/compose.yaml").read_text())["services"]
    nodes = {name: service for name, service in services.items() if "build" in service}
    with engine_for(image, tmp_path, nodes) as engine:
        processes = [
            engine.start(
                name,
                engine.settings["Cmd"],
                service["environment"],
                dict(volume.split(":") for volume in service["volumes"]),
            )
            for name, service in nodes.items()
        ]
        for name in nodes:
            engine.until_ready(name)
        assert "3 nodes, 3 answer" in engine.do("n1", "dynamo", "status", "--wait-s", 60)
        engine.do("n2", "dynamo", "put", "b", "k", "v")
        assert engine.do("n3", "dynamo", "get", "b", "k") == "v"
    assert [process.returncode for process in processes] == [0, 0, 0]


def test_image_refuses_to_serve_without_authentication(image, tmp_path):
    variables = {"DYNAMO_NODE_ID": "n1", "DYNAMO_ADVERTISE_HOST": "n1"}
    with engine_for(image, tmp_path, ["n1"]) as engine:
        node = engine.start("n1", engine.settings["Cmd"], variables, {"n1": "/var/lib/dynamo"})
        assert node.wait(60) == 1
    assert "DYNAMO_ALLOW_OPEN_ACCESS" in (tmp_path / "n1.log").read_text()


def start_pod(engine, number):
    *_, stateful_set = yaml.safe_load_all((ROOT / "config/kubernetes.yaml").read_text())
    [spec] = stateful_set["spec"]["template"]["spec"]["containers"]
    variables = {}
    for one in spec["env"]:
        if "value" in one:
            value = re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], one["value"])
        elif one["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name":
            value = f"dynamo-{number}"
        else:
            value = f"zone-{number % 3}"
        variables[one["name"]] = value
    volumes = {
        mount["name"] + ("" if mount.get("readOnly") else f"-{number}"): mount["mountPath"]
        for mount in spec["volumeMounts"]
    }
    return engine.start(variables["DYNAMO_ADVERTISE_HOST"], spec["command"], variables, volumes)


def test_pods_join_leave_and_rejoin_with_new_id(image, tmp_path):
    hosts = [f"dynamo-{number}.dynamo-peers" for number in range(4)]
    ids = ["dynamo-0", "dynamo-1", "dynamo-2", "dynamo-3", "dynamo-3b"]
    run("dynamo", "cert", "create", tmp_path / "ca", "--cluster", "shop", *ids)
    with engine_for(image, tmp_path, hosts) as engine:
        secret, dynamo = engine.volume("secret"), partial(engine.do, hosts[0], "dynamo")
        add_secret = partial(run, "install", "-m", "440", "-g", secret.stat().st_gid)
        add_secret(tmp_path / "ca/ca.pem", secret)
        for node in ids[:4]:
            add_secret(tmp_path / "ca" / node / "node.pem", secret / f"{node}.pem")
        *_, last = [start_pod(engine, number) for number in range(4)]
        for host in hosts:
            engine.until_ready(host)
        until(lambda: "4 nodes, 4 answer" in dynamo("status", "--wait-s", 60, *LOCAL))
        dynamo("cluster", "status", "--wait-s", 300, *LOCAL)
        dynamo("put", "b", "k", "v", *LOCAL)

        plan = dynamo("cluster", "change", "--leave", "dynamo-3", *LOCAL)
        dynamo("cluster", "change", "--commit", plan.split()[1], *LOCAL)
        assert last.wait(300) == 0
        assert "dynamo-3" not in dynamo("status", *LOCAL)
        assert start_pod(engine, 3).wait(60) == 1  # restarted, until the set is scaled down
        assert "dynamo-3" not in dynamo("status", *LOCAL)

        shutil.rmtree(engine.volume("data-3"))
        add_secret(tmp_path / "ca/dynamo-3b/node.pem", secret / "dynamo-3.pem")
        (secret / "dynamo-3.id").write_text("dynamo-3b")
        start_pod(engine, 3)
        engine.until_ready(hosts[3])
        until(lambda: re.search(r"dynamo-3b +up .* zone-0", dynamo("status", *LOCAL)))
        assert engine.do(hosts[3], "dynamo", "get", "b", "k", *LOCAL) == "v"
