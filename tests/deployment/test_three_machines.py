"""The procedures of the manual, word by word, on Debian systems that systemd boots."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import pytest

from tests.deployment.hosts import ROOT, container, first_process, network, run, until

pytestmark = [pytest.mark.thorough, pytest.mark.linux, pytest.mark.timeout(1800)]

FRONTS = {"front": "10.0.0.10", "second front": "10.1.0.10"}
NODES = [f"10.0.0.{n}" for n in (1, 2, 3, 4)] + [f"10.1.0.{n}" for n in (1, 2, 3)]

_SHELL = "cd; touch .exports; . ./.exports\n{}\nexport -p > .exports"
_ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root"}

_REDIS = """/opt/dynamo/bin/python - <<'END'
import redis
user, password = open("{0}/logins/app.login").read().strip().split(":")
login = dict(username=user, password=password, ssl=True, ssl_ca_certs="{0}/ca.pem")
print({1})
END"""


class Machine:
    def __init__(self, nspawn):
        self._init = first_process(nspawn, "systemd")

    def do(self, commands):
        """Run commands as root. Exported variables last, as in one shell."""
        shell = ("bash", "-euo", "pipefail", "-c", _SHELL.format(commands))
        return run("nsenter", "-a", "-t", self._init, *shell, env=_ENVIRONMENT, input="")


def blocks(page, heading, marked):
    """What follows `marked` in the comment above each block of a section, and its commands."""
    text = (ROOT / "docs" / page).read_text().partition(f"\n## {heading}\n")[2]
    pattern = rf"<!-- not run: {marked}(.*?) -->\n```sh\n(.*?)```"
    found = re.findall(pattern, text.partition("\n## ")[0], re.S)
    assert found
    return found


def follow(machines, page, heading):
    """Run the blocks of one section of the manual, and return what they print."""
    steps = blocks(page, heading, "as root on the ")
    return "".join(machines[FRONTS[front]].do(commands) for front, commands in steps)


@pytest.fixture
def machines(debian, tmp_path):
    """By address, after the manual's step of installing. Debian's packages are there already."""
    with ExitStack() as stack:
        made = {}
        for address, name in stack.enter_context(network([*FRONTS.values(), *NODES])).items():
            nspawn = container(
                *(name, debian, "--boot", "--console=passive", "--volatile=overlay"),
                f"--bind-ro={ROOT}:/root/dynamo",
                log=tmp_path / f"{address}.log",
            )
            made[address] = Machine(stack.enter_context(nspawn))
        for machine in made.values():
            until(partial(machine.do, "systemctl is-active ssh"))
        ((_, install),) = blocks("operate/deployment.md", "Three machines", "installs packages")
        with ThreadPoolExecutor(2) as threads:
            list(threads.map(lambda machine: machine.do(install), made.values()))
        for front in FRONTS.values():
            made[front].do("/opt/dynamo/bin/pip install -q redis")
        yield made


def test_documented_operating_procedures_work(machines):
    do, front, n2 = partial(follow, machines), machines[FRONTS["front"]].do, machines[NODES[1]].do
    query = "promtool query instant http://localhost:9090 dynamo_verdict"

    printed = do("operate/deployment.md", "Three machines")
    assert "cluster shop, 3 nodes, 3 answer, level 10" in printed, printed
    assert "dump verified: 1 key" in front("dynamo restore --check /var/backups/dynamo/*")
    until(lambda: front(query).count("=> 0 ") == 3)
    master = (
        "redis.Sentinel([('10.0.0.1', 6379)], sentinel_kwargs=login).master_for('shop', **login)"
    )
    script = """eval("return redis.call('SET', KEYS[1], 'eu')", 1, "born")"""
    assert front(_REDIS.format("shop", f"{master}.{script}")) == "b'OK'\n"

    n2("systemctl kill --signal=KILL dynamo")
    until(lambda: n2("systemctl show -P NRestarts dynamo") == "1\n")
    front("dynamo status --wait-s 60")

    assert re.search(
        r"no rebalance in progress.*\nn4 +member", do("operate/members.md", "Add nodes"), re.S
    )
    until(lambda: front(query).count("=> 0 ") == 4)
    balanced = "dynamo get carts alice --node https://10.0.0.10:8098"
    assert [front(balanced).strip() for _ in range(4)] == ["milk"] * 4  # each node in turn

    front(f"dynamo prepare other {' '.join(NODES)} --partitions 8; scp -r other/n2 {NODES[1]}:")
    assert "another directory" in n2("! n2/install 2>&1")

    n2("systemctl stop dynamo; find /var/lib/dynamo -mindepth 1 -delete")
    assert "cluster shop, 4 nodes, 4 answer" in do("operate/members.md", "Replace a dead machine")

    assert re.search(r"eu +linked.*serving", do("operate/regions.md", "Add a second region"), re.S)
    read = _REDIS.format("shop-us", "redis.Redis('10.1.0.10', 6379, **login).get('born')")
    assert machines[FRONTS["second front"]].do(read) == "b'eu'\n"
