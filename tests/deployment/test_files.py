"""The files of config/ pass the checks of the programs that read them."""

import json
import sys

import pytest

from tests.deployment.hosts import ROOT, run

pytestmark = pytest.mark.thorough

CONFIG = ROOT / "config"


@pytest.mark.parametrize(
    "command",
    [
        "promtool test rules ../tests/deployment/alerts.yml",
        "promtool check config --syntax-only prometheus.yml compose/prometheus.yml",
        "haproxy -c -f haproxy.cfg",
        "docker-compose -f compose/compose.yaml config",
        "kubernetes-validate --strict kubernetes.yaml",
        "systemd-analyze security --offline=true --threshold=20 dynamo.service",
    ],
)
def test_config_file_passes_validation(command):
    run(*command.split(), cwd=CONFIG)


def test_systemd_unit_is_valid(tmp_path):
    unit = (CONFIG / "dynamo.service").read_text().replace("/opt/dynamo/bin/dynamo", sys.executable)
    (file := tmp_path / "dynamo.service").write_text(unit)
    run("systemd-analyze", "verify", "--recursive-errors=no", file)


def test_dashboard_queries_are_valid_promql(tmp_path):
    panels = json.loads((CONFIG / "dashboard.json").read_text())["panels"]
    rules = [
        {"record": f"query{panel['id']}{target['refId']}", "expr": target["expr"]}
        for panel in panels
        for target in panel["targets"]
    ]
    text = json.dumps({"groups": [{"name": "dashboard", "rules": rules}]})
    (file := tmp_path / "rules.yml").write_text(text.replace("$__rate_interval", "1m"))
    run("promtool", "check", "rules", file)
