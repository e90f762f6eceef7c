import pytest

from tests.support.http_client import talking
from tests.unit.http.nodes import running


@pytest.fixture
async def node():
    """A node that serves, alone."""
    async with running() as node:
        yield node


@pytest.fixture
async def talk(node):
    """A connection to the HTTP interface of `node`."""
    async with talking(node) as talk:
        yield talk
