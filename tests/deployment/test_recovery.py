"""The guide's deployment through reboots, a replacement, a restore and the loss of every disk.

The steps share one deployment, because each takes it over from the previous one. Those that need
only two machines run while the third waits for its name.
"""

import random
import time
from base64 import b64encode
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial

import pytest

from tests.benchmarks.slow_disk import delayed_reads
from tests.deployment.application import Application
from tests.deployment.guide import FRONTS, booted, replace_first_machine, run_section
from tests.deployment.hosts import run, until

pytestmark = [pytest.mark.thorough, pytest.mark.linux, pytest.mark.timeout(1800)]

FRONT = FRONTS["front"]
N1, N2, N3, N4 = (f"10.0.0.{number}" for number in (1, 2, 3, 4))
N4_NAME = "db4.test"
NAME_DELAY_S = 180
RESTART_DELAY_S = 5
BACKUP_PAGE = "operate/backup.md"

KEYS = 600
WARM_UP_KEYS = 200
VALUE_BYTES = 6000  # more than a page, so that no two values share one
CLIENTS = 8
DISK_READ_S = 0.005
DATA_FILE = "var/lib/dynamo/engine/data.mdb"

ERASE = """systemctl disable --now dynamo
rm -rf /var/lib/dynamo /var/backups/dynamo /etc/dynamo /etc/systemd/system/dynamo.service* /root/n?
systemctl daemon-reload
userdel dynamo"""


class Orders:
    """The keys that the cluster has acknowledged, and must return."""

    def __init__(self, front):
        self._application = Application(front)
        self.keys = []

    def add(self, count):
        keys = [f"order-{len(self.keys) + number:07}" for number in range(count)]
        assert self._request_all("PUT", keys, FRONT) == [(204, "")] * count
        self.keys += keys

    def find_missing(self, keys, host=FRONT):
        responses = zip(keys, self._request_all("GET", keys, host), strict=True)
        return [key for key, response in responses if response != (200, value_of(key))]

    def is_available(self, host):
        with suppress(OSError):
            return self._request("GET", host, self.keys[0])[0] == 200
        return False

    def _request_all(self, method, keys, host):
        with ThreadPoolExecutor(CLIENTS) as threads:
            return list(threads.map(partial(self._request, method, host), keys))

    def _request(self, method, host, key):
        body = value_of(key) if method == "PUT" else None
        with self._application.connect(host) as connection:
            return self._application.request(
                connection, method, f"/buckets/orders/keys/{key}", body
            )


def value_of(key):
    """Text that compression cannot reduce to less than a page."""
    return b64encode(random.Random(key).randbytes(VALUE_BYTES)).decode()


def resolve_name_of_n4(machines, *, is_resolved):
    entry = f"{N4} {N4_NAME}\n" if is_resolved else ""
    for machine in machines.values():
        (machine.root / "etc/hosts").write_text(f"127.0.0.1 localhost\n{entry}")


def assert_all_nodes_answer(front):
    status = front.do("dynamo status --wait-s 120")
    assert "6 nodes on 3 machines, 6 answer" in status, status


@contextmanager
def n4_booted_before_its_name_resolves(machines):
    machines[N4].shut_down()
    resolve_name_of_n4(machines, is_resolved=False)
    machines[N4].boot()
    machines[N4].wait_for_boot()
    resolves_at_s = time.monotonic() + NAME_DELAY_S
    yield
    time.sleep(max(resolves_at_s - time.monotonic(), 0))
    assert ":9098" not in run("ss", "-N", machines[N4].namespace, "-Hltn")
    resolve_name_of_n4(machines, is_resolved=True)
    assert_all_nodes_answer(machines[FRONT])


def check_directory_backup_can_be_restored(machines, orders):
    front = machines[FRONT]
    printed = run_section(machines, BACKUP_PAGE, "Back up data directories")
    assert printed.count("copied") == 3, printed
    front.do("dynamo put carts bob tea -w 3")

    run_section(machines, BACKUP_PAGE, "Restore data directories")

    assert_all_nodes_answer(front)
    assert orders.find_missing(orders.keys) == []
    assert front.do("dynamo keys carts").split() == ["alice"]


def check_logins_script_keeps_access_revoked(front):
    front.do("dynamo revoke riak_kv.delete on any from app; dynamo user remove prometheus")

    front.do("shop/logins/install")

    grants = front.do("dynamo user show app")
    assert "riak_kv.put" in grants
    assert "riak_kv.delete" not in grants
    assert "prometheus" not in front.do("dynamo user list")


def check_retired_machine_stays_stopped(machine, disable):
    """It starts once if the operator has not disabled its service, and otherwise not at all."""
    until(lambda: machine.do("systemctl show -P ActiveState dynamo") == "inactive\n")

    machine.reboot()

    until(lambda: machine.do("systemctl show -P MainPID dynamo") == "0\n")
    time.sleep(3 * RESTART_DELAY_S)
    state = machine.do("systemctl show -p MainPID -p NRestarts dynamo").split()
    assert sorted(state) == ["MainPID=0", "NRestarts=0"]

    disable()
    machine.reboot()

    assert machine.do("systemctl show -P ExecMainStartTimestampMonotonic dynamo") == "0\n"


def count_major_faults_of_event_loop(machine):
    pid = machine.find_listener(8098)
    return int(machine.do(f"cat /proc/{pid}/task/{pid}/stat").rpartition(")")[2].split()[9])


def check_uncached_data_is_read_in_background(machine, orders):
    """Each read needs n2, whose first node has half of the keys and an empty page cache.

    An event loop that waits for the disk has about one major page fault per read.
    """
    warm_up, measured = orders.keys[:WARM_UP_KEYS], orders.keys[WARM_UP_KEYS:]
    machine.do("systemctl stop dynamo")
    with delayed_reads(machine.root / DATA_FILE, DISK_READ_S):
        machine.do("systemctl start dynamo")
        until(partial(orders.is_available, N2))
        assert orders.find_missing(warm_up, N2) == []  # the node notices that its disk is slow
        before = count_major_faults_of_event_loop(machine)
        assert orders.find_missing(measured, N2) == []
        faults = count_major_faults_of_event_loop(machine) - before
        machine.do("systemctl stop dynamo")
    machine.do("systemctl start dynamo")
    assert before > 0, "the data was cached"
    assert faults < len(measured) / 10
    assert "mincore" not in machine.do("journalctl -u dynamo")


def check_forbidden_system_call_is_a_warning_in_journal(machine):
    """This also proves that systemd enforces the unit's filter within a container."""
    drop_in = machine.root / "etc/systemd/system/dynamo.service.d/filter.conf"
    drop_in.parent.mkdir()
    drop_in.write_text("[Service]\nSystemCallFilter=~mincore\n")
    machine.do("systemctl daemon-reload; systemctl restart dynamo")

    until(lambda: machine.do("journalctl -u dynamo -p warning").count("mincore failed") == 2)
    assert " INFO " in machine.do("journalctl -u dynamo")
    assert " INFO " not in machine.do("journalctl -u dynamo -p warning")

    drop_in.unlink()
    machine.do("systemctl daemon-reload; systemctl restart dynamo")


def check_dump_restores_every_key_after_all_disks_are_erased(machines, orders):
    front = machines[FRONT]
    front.do("/etc/cron.daily/dynamo")
    for address in (N2, N3, N4):
        machines[address].do(ERASE)

    printed = run_section(machines, BACKUP_PAGE, "Lose every machine")

    assert f"restored {KEYS + 1} keys" in printed, printed
    assert_all_nodes_answer(front)
    assert orders.find_missing(orders.keys) == []
    assert front.do("dynamo get carts alice").strip() == "milk"


def test_deployment_recovers_by_the_manuals_procedures(debian, software, tmp_path):
    with booted([FRONT, N1, N2, N3, N4], debian, software, tmp_path) as machines:
        front = machines[FRONT]
        resolve_name_of_n4(machines, is_resolved=True)
        run_section(machines, "operate/deployment.md", "Three machines")
        orders = Orders(front)
        orders.add(KEYS)

        check_directory_backup_can_be_restored(machines, orders)

        disable_step = replace_first_machine(front, N4_NAME)
        assert_all_nodes_answer(front)
        check_logins_script_keeps_access_revoked(front)

        with n4_booted_before_its_name_resolves(machines):
            check_retired_machine_stays_stopped(machines[N1], partial(front.do, disable_step))
            check_uncached_data_is_read_in_background(machines[N2], orders)
            check_forbidden_system_call_is_a_warning_in_journal(machines[N2])
            until(partial(orders.is_available, N2))
        assert orders.find_missing(orders.keys) == []

        check_dump_restores_every_key_after_all_disks_are_erased(machines, orders)
