"""The guide's deployment under load, while one machine is isolated, destroyed and replaced."""

import io
import json
import re
from base64 import b64decode

import pytest

from dynamo.features.dumps.rules.frames import FrameReader
from tests.deployment.application import Application
from tests.deployment.guide import FRONTS, booted, replace_first_machine, run_section
from tests.deployment.hosts import until

pytestmark = [pytest.mark.thorough, pytest.mark.linux, pytest.mark.timeout(1800)]

FRONT = FRONTS["front"]
VICTIM = "10.0.0.1"  # founded the cluster, and is first in every node list
SURVIVORS = ("10.0.0.2", "10.0.0.3")
REPLACEMENT = "10.0.0.4"


def quorum_unit(front):
    return json.loads(front.do("dynamo status --json"))["quorum_unit"]


def keys_in_nightly_dump(front):
    front.do("rm /var/backups/dynamo/*; /etc/cron.daily/dynamo")
    content = b64decode(front.do("base64 /var/backups/dynamo/*.dump"))
    keys = set()
    for page in FrameReader(io.BytesIO(content).read).read_pages():
        assert not page.may_lack
        keys.update(key.decode() for key in re.findall(rb"order-\d{7}", b" ".join(page.keys)))
    return keys


def assert_victim_has_no_quorum(application, port):
    with application.connect(VICTIM, port) as connection:
        until(lambda: application.request(connection, "GET", "/ready?quorum=http")[0] == 503)
        assert application.write(connection) == 503


def test_losing_isolated_machine_loses_no_acknowledged_write(debian, software, tmp_path):
    with booted([FRONT, VICTIM, *SURVIVORS, REPLACEMENT], debian, software, tmp_path) as machines:
        front = machines[FRONT]
        run_section(machines, "operate/deployment.md", "Three machines")
        # While the unit is pending, as it is after growth, a dump needs every machine.
        until(lambda: quorum_unit(front) == "machine")
        application = Application(front)

        with application.writing():
            application.wait_for_writes()
            for survivor in SURVIVORS:
                machines[VICTIM].drop_packets_to(survivor)
                machines[survivor].drop_packets_to(VICTIM)
            for port in (8098, 8099):
                assert_victim_has_no_quorum(application, port)
            application.wait_for_writes()

            before_dump = set(application.acknowledged)
            assert before_dump - keys_in_nightly_dump(front) == set()

            machines[VICTIM].destroy()
            application.wait_for_writes()
            replace_first_machine(front, REPLACEMENT)
            application.wait_for_writes()

        status = front.do("dynamo status --wait-s 120")
        assert "6 nodes on 3 machines, 6 answer" in status, status
        with application.connect(FRONT) as connection:
            for key in application.acknowledged:
                path = f"/buckets/orders/keys/{key}"
                assert application.request(connection, "GET", path) == (200, key)
