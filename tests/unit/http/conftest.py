import pytest

from tests.support.http_client import serving_client
from tests.unit.http.nodes import running


@pytest.fixture
async def node():
    """A node that serves, alone."""
    async with running() as node:
        yield node


@pytest.fixture
async def client(node):
    """A connection to the HTTP interface of `node`."""
    async with serving_client(node) as client:
        yield client
