"""The quorums of a conditional write."""

import pytest

from dynamo.api.conditions import options_for_condition
from dynamo.core.buckets.properties import NO_OPTIONS, RequestOptions
from dynamo.core.buckets.property_registry import PropertyRegistry
from dynamo.core.ids import Bucket


def bucket_with(properties):
    return PropertyRegistry({}, properties).properties_of(Bucket(b"default", b"b"))


@pytest.mark.parametrize(
    ("bucket", "asked", "is_sloppy"),
    [
        ({}, {}, False),
        ({}, {"sloppy_quorum": True}, True),
        ({}, {"sloppy_quorum": True, "sloppy_condition": False}, False),
        ({"last_write_wins": True}, {"sloppy_condition": True}, True),
    ],
)
def test_condition_is_sloppy_only_if_the_request_allows_it(bucket, asked, is_sloppy):
    properties = bucket_with(bucket)
    options = options_for_condition(RequestOptions(**asked), properties)
    assert properties.write_quorum(options).sloppy is is_sloppy


@pytest.mark.parametrize(
    ("w", "rw", "of_put", "of_delete"), [("all", "quorum", 3, 2), ("one", "all", 2, 3)]
)
def test_rw_of_the_bucket_applies_only_to_conditional_deletes(w, rw, of_put, of_delete):
    properties = bucket_with({"w": w, "rw": rw})
    assert options_for_condition(NO_OPTIONS, properties).w == of_put
    assert options_for_condition(NO_OPTIONS, properties, is_delete=True).w == of_delete
