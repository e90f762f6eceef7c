"""The clients' share of open files, and the limit of the process."""

import resource

from hypothesis import given
from hypothesis import strategies as st

from dynamo.net.open_files import CLIENTS_MOST, FILES_WANTED, client_budget, raise_open_file_limit


@given(st.integers(20, 100_000))
def test_clients_leave_a_tenth_to_peers_and_disks(files: int) -> None:
    share = client_budget(files)
    assert sum(share) <= files * 0.9 or files > FILES_WANTED
    assert share <= CLIENTS_MOST


def test_what_a_node_wants_is_enough_for_most_clients() -> None:
    assert client_budget(FILES_WANTED) == CLIENTS_MOST


def test_the_soft_limit_is_raised_as_far_as_the_hard_one_lets_it() -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (400, hard))
        assert raise_open_file_limit(300) == 300
        assert raise_open_file_limit(500) == 500
        assert resource.getrlimit(resource.RLIMIT_NOFILE) == (500, hard)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
