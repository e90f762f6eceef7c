"""`dynamo status` names the culprit of an incident, or the one command whose report does."""

import asyncio
import re
from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

import pytest

from chaos.simulation.application import application
from chaos.simulation.front_ends import serve_clients, url
from chaos.simulation.loop import simulate
from chaos.simulation.world import World, WorldOptions
from dynamo.client.client import Client
from dynamo.commands import status
from tests.simulation.reports import incidents

pytestmark = pytest.mark.simulation

INCIDENT_S = 15


class Case(NamedTuple):
    """An incident, and patterns for its diagnosis. Whatever has no pattern must be absent.

    Attributes:
        cause: matches the only problem that is not a consequence of another.
        remedy: matches the only remedy.
        traffic: matches the only note about unusual traffic.
        largest_bucket: the first bucket of `dynamo buckets --sizes`.
    """

    start: Callable[[incidents.Workload], None]
    cause: str = ""
    remedy: str = ""
    traffic: str = ""
    largest_bucket: str = ""


CASES = [
    Case(incidents.even_load),
    Case(incidents.hot_key, traffic="profiles/celebrity.* hot"),
    Case(incidents.hammering_user, traffic="User 'mailer'"),
    Case(incidents.large_values, traffic="invoices/scan.* 1,024 KiB.* 'billing'"),
    Case(incidents.growing_siblings, traffic="carts/alice.* siblings"),
    Case(incidents.full_disk, "no free space", "`dynamo buckets --sizes`", largest_bucket="crawl"),
    Case(incidents.slow_disk, "disk on n3 is slow", "disk on n3"),
    Case(incidents.slow_link, "between n2 and n3 is slow", "network between n2 and n3"),
    Case(incidents.one_way_block, "n3 cannot reach", "firewalls from n3"),
    Case(incidents.split_clocks, "clock on n3 and n4 .* ahead", "NTP"),
    Case(incidents.overload, r"overload .* on n2\.", "`dynamo top`"),
]


async def start_cluster(loop):
    options = WorldOptions(nodes=4, seeds=4, partitions=8)
    settings = replace(
        options.settings, logins="trial", requests_in_flight_max=incidents.IN_FLIGHT_MAX
    )
    world = World(loop, 1, replace(options, settings=settings))
    serve_clients(world)
    await world.start_all()
    workload = incidents.Workload(world)
    for user in incidents.USERS:
        await workload.add_user(user)
    return workload


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.start.__name__)
def test_status_names_the_culprit_and_nothing_else(case, capsys):
    async def run_incident(loop):
        workload = await start_cluster(loop)
        # The simulation has no TLS, without which nodes accept only local logins.
        with application(workload.world) as app, app.on_host("127.0.0.2"):
            async with Client([url("n1")]) as client:
                await client.bucket("carts").set_properties({"allow_mult": True})
                await client.bucket("sessions").set_properties({"ttl_s": 600})
                workload.start_background_load()
                await asyncio.sleep(2)
                case.start(workload)
                await asyncio.sleep(INCIDENT_S)
                # The command itself would start a second event loop.
                reports = await status._ask([url("n1")])
                if case.largest_bucket:
                    sizes = await client.bucket_sizes()
                    assert sizes["buckets"][0]["bucket"] == case.largest_bucket
            await workload.stop()
        return reports

    reports = simulate(run_incident)
    status._print(reports, reports)
    output = capsys.readouterr().out
    verdict = reports.health.verdict
    problems = [finding for finding in (verdict, *verdict.also) if finding.tone != "ok"]
    causes = [finding.sentence for finding in problems if not finding.caused_by]
    remedies = re.findall(r"What to do: (?!Nothing)(.*)", output)
    for pattern, lines in [
        (case.cause, causes),
        (case.remedy, remedies),
        (case.traffic, reports.traffic_notes),
    ]:
        assert len(lines) == (1 if pattern else 0), output
        assert all(re.search(pattern, line) and line in output for line in lines), output
