"""The dev container configuration matches the product's defaults."""

import json
from pathlib import Path

from dynamo.local.cluster import BASE_PORT_DEFAULT, REDIS_PORT_OFFSET

CONFIGURATION = Path(__file__).parents[2] / ".devcontainer/devcontainer.json"


def test_ports_of_the_demo_are_forwarded():
    http = range(BASE_PORT_DEFAULT, BASE_PORT_DEFAULT + 5)
    expected = [BASE_PORT_DEFAULT - 1, *http, *(port + REDIS_PORT_OFFSET for port in http)]
    assert json.loads(CONFIGURATION.read_text())["forwardPorts"] == expected


def test_editor_waits_until_the_package_is_installed():
    configuration = json.loads(CONFIGURATION.read_text())
    assert "pip install" in configuration[configuration["waitFor"]]
