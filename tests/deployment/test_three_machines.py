"""The worked deployment of the manual, word by word, on four Debian systems that systemd boots."""

import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial

import pytest

from tests.deployment.hosts import ROOT, container, first_process, network, run, until

pytestmark = [pytest.mark.thorough, pytest.mark.linux, pytest.mark.timeout(1800)]

NODES, FRONT = ["10.0.0.1", "10.0.0.2", "10.0.0.3"], "10.0.0.10"
WHERE = {"all machines": [*NODES, FRONT], "each node": NODES, "the front": [FRONT]}
STEPS = re.findall(
    r"^<!-- not run: as root on (.*?) -->\n```sh\n(.*?)^```",
    (ROOT / "docs/deployment.md").read_text(),
    re.M | re.S,
)

_SHELL = "cd; touch .exports; . ./.exports\n{}\nexport -p > .exports"
_ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME": "/root"}


class Machine:
    def __init__(self, nspawn):
        self._init = first_process(nspawn, "systemd")

    def do(self, commands):
        """Run commands as root. Exported variables last, as in one shell."""
        shell = ("bash", "-euo", "pipefail", "-c", _SHELL.format(commands))
        return run("nsenter", "-a", "-t", self._init, *shell, env=_ENVIRONMENT, input="")


@pytest.fixture
def machines(debian, tmp_path):
    with ExitStack() as stack:
        made = {}
        for address, name in stack.enter_context(network(WHERE["all machines"])).items():
            nspawn = container(
                *(name, debian, "--boot", "--console=passive", "--volatile=overlay"),
                f"--bind-ro={ROOT}:/root/dynamo",
                log=tmp_path / f"{address}.log",
            )
            made[address] = Machine(stack.enter_context(nspawn))
        for machine in made.values():
            until(partial(machine.do, "systemctl is-active ssh"))
        yield made


def test_the_steps_give_a_locked_cluster_that_is_watched_and_backed_up(machines):
    printed = ""
    for where, commands in STEPS:
        at = [machines[address] for address in WHERE[where]]
        typed = [commands.replace("n=1\n", f"n={n}\n") for n in range(1, len(at) + 1)]
        with ThreadPoolExecutor() as threads:
            printed += "".join(threads.map(Machine.do, at, typed))
    assert "cluster shop, 3 nodes, 3 answer, level 3" in printed
    assert "milk" in printed
    assert "the dump is whole: 1 key" in printed
    front, n1 = machines[FRONT], machines[NODES[0]]
    query = "promtool query instant http://localhost:9090 dynamo_verdict"
    until(lambda: front.do(query).count("=> 0 ") == 3)
    n1.do("systemctl kill --signal=KILL dynamo")
    until(lambda: n1.do("systemctl show -P NRestarts dynamo") == "1\n")
    front.do("dynamo status --wait-s 60")
