"""The clients' share of open files, and the limit of the process."""

import resource

from hypothesis import given
from hypothesis import strategies as st

from dynamo.net.open_files import CLIENTS_MOST, FILES_WANTED, client_budget
from dynamo.system.processes import raise_open_file_limit


@given(st.integers(20, 100_000))
def test_client_budget_leaves_tenth_of_file_descriptors_free(files: int) -> None:
    share = client_budget(files)
    assert sum(share) <= files * 0.9 or files > FILES_WANTED
    assert share[:2] <= CLIENTS_MOST[:2]
    assert share.watch_connections_max <= max(files - FILES_WANTED, 0)


def test_wanted_file_limit_allows_maximum_client_budget() -> None:
    assert client_budget(FILES_WANTED) == CLIENTS_MOST


def test_raise_open_file_limit_raises_only_soft_limit() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (400, hard))
        assert raise_open_file_limit(300) == 300
        assert raise_open_file_limit(500) == 500
        assert resource.getrlimit(resource.RLIMIT_NOFILE) == (500, hard)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
