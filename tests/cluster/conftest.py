"""Local clusters for tests, on ports and in directories of their own."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from dynamo.local.cluster import LocalCluster
from tests.support.processes import free_base_port
from tests.support.releases import build_previous_release


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[LocalCluster]:
    """Three nodes that serve."""
    made = LocalCluster(tmp_path / "data", nodes=3, base_port=free_base_port(3))
    async with made:
        yield made


@pytest.fixture(scope="session")
def old(tmp_path_factory: pytest.TempPathFactory) -> tuple[str | Path, ...]:
    """The `dynamo` command of the previous release."""
    return build_previous_release(tmp_path_factory.mktemp("release"))


@pytest.fixture
def allow_conversion(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the nodes that the test starts convert the data of older releases."""
    monkeypatch.setenv("DYNAMO_ALLOW_CONVERSION", "14")
