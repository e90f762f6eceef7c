"""The dashboard, the alerts and the manual name only metrics that a node or dump.sh reports."""

import re

import pytest

from tests.deployment.hosts import ROOT
from tests.manual.references import DOCS, metrics_page, scrape

pytestmark = [pytest.mark.cluster, pytest.mark.linux]


async def test_referenced_metrics_exist_and_reference_page_is_complete(tmp_path):
    scraped = await scrape(tmp_path)
    reference = (DOCS / "reference/metrics.md").read_text()
    assert reference == metrics_page(scraped), "run: python -m tests.manual.references"
    samples = set(re.findall(r"^\w+", scraped, re.M))
    samples |= set(re.findall(r"^dynamo_\w+", (ROOT / "config/dump.sh").read_text(), re.M))
    families = set(re.findall(r"^# TYPE (\w+)", scraped, re.M))
    for file, known in [
        ("config/dashboard.json", samples),
        ("config/alerts.yml", samples),
        ("docs/operate/monitoring.md", samples | families),
    ]:
        named = set(re.findall(r"\b(?:dynamo|process)_\w+", (ROOT / file).read_text()))
        assert named, file
        assert named - known == set(), file
