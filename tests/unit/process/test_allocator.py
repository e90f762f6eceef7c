"""The allocator settings of a node."""

import pytest

from dynamo.system.allocator import options_to_apply

ARENAS = "MALLOC_ARENA_MAX"
MAPPING = "MALLOC_MMAP_THRESHOLD_"
TRIMMING = "MALLOC_TRIM_THRESHOLD_"


@pytest.mark.parametrize(
    ("environment", "applied"),
    [
        ({}, [ARENAS, MAPPING, TRIMMING]),
        ({ARENAS: "4"}, [MAPPING, TRIMMING]),
        ({"GLIBC_TUNABLES": "glibc.malloc.arena_max=4"}, [MAPPING, TRIMMING]),
        ({"GLIBC_TUNABLES": "glibc.malloc.arena_test=4::"}, [ARENAS, MAPPING, TRIMMING]),
        (
            {"GLIBC_TUNABLES": "glibc.malloc.trim_threshold=1:glibc.malloc.mmap_threshold=1"},
            [ARENAS],
        ),
    ],
)
def test_environment_overrides_only_the_options_that_it_sets(environment, applied):
    assert [option.variable for option in options_to_apply(environment)] == applied
