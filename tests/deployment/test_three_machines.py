"""The procedures of the manual, word by word, on Debian systems that systemd boots."""

import re
from functools import partial

import pytest

from dynamo.core.cluster.levels import LEVEL_MAX
from tests.deployment.guide import FRONTS, booted, run_section
from tests.deployment.hosts import until
from tests.support.printed_steps import follow_steps

pytestmark = [pytest.mark.thorough, pytest.mark.linux, pytest.mark.timeout(1800)]

NODES = [f"10.0.0.{n}" for n in (1, 2, 3, 4)] + [f"10.1.0.{n}" for n in (1, 2, 3)]

_REDIS = """/opt/dynamo/bin/python - <<'END'
import redis
user, password = open("{0}/logins/app.login").read().strip().split(":")
login = dict(username=user, password=password, ssl=True, ssl_ca_certs="{0}/ca.pem")
print({1})
END"""


@pytest.fixture
def machines(debian, software, tmp_path):
    with booted([*FRONTS.values(), *NODES], debian, software, tmp_path) as made:
        yield made


def test_documented_operating_procedures_work(machines):
    do, front, n2 = (
        partial(run_section, machines),
        machines[FRONTS["front"]].do,
        machines[NODES[1]].do,
    )
    query = "promtool query instant http://localhost:9090 dynamo_verdict"

    printed = do("operate/deployment.md", "Three machines")
    assert f"cluster shop, 6 nodes on 3 machines, 6 answer, level {LEVEL_MAX}" in printed, printed
    assert "dump verified: 1 key" in front("dynamo restore --check /var/backups/dynamo/*")
    until(lambda: front(query).count("=> 0 ") == 6)
    master = (
        "redis.Sentinel([('10.0.0.1', 6379)], sentinel_kwargs=login).master_for('shop', **login)"
    )
    script = """eval("return redis.call('SET', KEYS[1], 'eu')", 1, "born")"""
    assert front(_REDIS.format("shop", f"{master}.{script}")) == "b'OK'\n"

    n2("systemctl kill --signal=KILL dynamo")
    until(lambda: n2("systemctl show -P NRestarts dynamo") == "1\n")
    front("dynamo status --wait-s 60")

    assert re.search(
        r"no rebalance in progress.*\nn4-2 +n4 +member", do("operate/members.md", "Add nodes"), re.S
    )
    until(lambda: front(query).count("=> 0 ") == 8)
    balanced = "dynamo get carts alice --node https://10.0.0.10:8098"
    assert [front(balanced).strip() for _ in range(8)] == ["milk"] * 8  # each node in turn

    front(f"dynamo prepare other {' '.join(NODES)} --partitions 8; scp -r other/n2 {NODES[1]}:")
    assert "another directory" in n2("! n2/install 2>&1")

    n2("systemctl stop dynamo; find /var/lib/dynamo -mindepth 1 -delete")
    printed = do("operate/members.md", "Replace a dead machine")
    assert "cluster shop, 8 nodes on 4 machines, 8 answer" in printed, printed

    assert re.search(r"eu +linked.*serving", do("operate/regions.md", "Add a second region"), re.S)
    read = _REDIS.format("shop-us", "redis.Redis('10.1.0.10', 6379, **login).get('born')")
    second_front = machines[FRONTS["second front"]].do
    assert second_front(read) == "b'eu'\n"

    # This region was prepared with one node per machine.
    second_front("dynamo put carts bob tea")
    printed = second_front("dynamo prepare shop-us --processes 2")
    follow_steps(printed, lambda step: second_front(f"{step} || exit"))
    until(lambda: "6 nodes on 3 machines, 6 answer" in second_front("dynamo status --check"))
    assert second_front("dynamo get carts bob").strip() == "tea"

    printed = front("dynamo prepare shop --route-by-key")
    follow_steps(printed, lambda step: front(f"{step} || exit"))
    assert "route-by-key.lua" in front("cat /etc/haproxy/haproxy.cfg")
    until(lambda: front(balanced).strip() == "milk")
