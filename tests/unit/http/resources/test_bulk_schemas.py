"""The described fields of bulk requests are those that nodes and clients read and write."""

import pytest

from dynamo.core import bulk
from dynamo.http.openapi.schemas.bulk import SCHEMAS

RESULT = SCHEMAS["BulkResults"]["properties"]["results"]["items"]


def item_of(request):
    return SCHEMAS[request]["properties"]["keys"]["items"]


@pytest.mark.parametrize(
    ("struct", "schema"),
    [
        (bulk.Item, item_of("BulkGet")["anyOf"][1]),
        (bulk.DeleteItem, item_of("BulkDelete")["anyOf"][1]),
        (bulk.PutItem, item_of("BulkPut")),
        (bulk.Results, SCHEMAS["BulkResults"]),
        (bulk.Result, RESULT),
        (bulk.Sibling, RESULT["properties"]["values"]["items"]),
    ],
)
def test_a_schema_has_the_fields_of_its_struct(struct, schema):
    assert set(schema["properties"]) == set(struct.__struct_fields__)
