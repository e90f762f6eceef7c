"""What applications import from the package itself."""

import subprocess
import sys

import pytest

import dynamo
from dynamo.client.client import Client
from dynamo.core.values import Value


def test_the_package_offers_what_applications_use():
    assert dynamo.Client is Client
    assert dynamo.Value is Value
    assert all(getattr(dynamo, name) for name in dynamo.__all__)


def test_an_unknown_name_is_an_attribute_error():
    with pytest.raises(AttributeError, match="Klient"):
        _ = dynamo.Klient


@pytest.mark.slow
def test_the_package_alone_loads_no_http_library():
    script = "import dynamo, sys; sys.exit('aiohttp' in sys.modules)"
    assert subprocess.run([sys.executable, "-c", script], check=False, timeout=60).returncode == 0
