"""The dashboard, the alert rules and the manual name only metrics that a real node has."""

import re

import aiohttp
import pytest

from dynamo.credentials import read_login
from dynamo.local.cluster import LocalCluster
from tests.cluster.harness import free_base_port
from tests.deployment.hosts import ROOT

pytestmark = [pytest.mark.quick, pytest.mark.cluster, pytest.mark.linux]


async def test_every_metric_that_is_named_exists(tmp_path):
    port = free_base_port(1)
    async with LocalCluster(tmp_path, nodes=1, base_port=port, secure=True, serves_redis=True):
        url = "http://{}:{}@127.0.0.1:{}/metrics".format(
            *read_login(tmp_path / "admin.login"), port
        )
        async with aiohttp.request("GET", url, raise_for_status=True) as answer:
            scraped = await answer.text()
    samples = set(re.findall(r"^\w+", scraped, re.M))
    families = set(re.findall(r"^# TYPE (\w+)", scraped, re.M))
    for file, known in [
        ("config/dashboard.json", samples),
        ("config/alerts.yml", samples),
        ("docs/monitoring.md", samples | families),
    ]:
        named = set(re.findall(r"\b(?:dynamo|process)_\w+", (ROOT / file).read_text()))
        assert named, file
        assert named - known == set(), file
