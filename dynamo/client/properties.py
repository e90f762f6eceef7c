"""Sends bucket and bucket type properties, which all methods accept in the same forms."""

import json
from collections.abc import Mapping

from dynamo.client.answers import Json, JsonObject, expect_status
from dynamo.client.bucket_requests import SharedClientState
from dynamo.client.requests import ClientRequest
from dynamo.errors import BadRequest


def unwrap_properties(given: Mapping[str, Json]) -> JsonObject:
    """Return the properties, without the `{"props": ...}` wrapper that the HTTP API uses.

    Raises:
        BadRequest: they are not a mapping that JSON can represent, or mix the two forms.
    """
    try:
        properties = dict(given)
        if isinstance(wrapped := properties.get("props"), Mapping):
            if len(properties) > 1:
                raise ValueError('put every property inside "props", or omit "props"')
            properties = dict(wrapped)
        as_stored: JsonObject = json.loads(json.dumps(properties))  # a tuple becomes a list
    except (TypeError, ValueError, RecursionError) as error:
        raise BadRequest(f'properties must be a dict such as {{"n_val": 3}}: {error}') from error
    return as_stored


async def put_properties(
    shared: SharedClientState, path: str, given: Mapping[str, Json], *, allow_unknown: bool
) -> None:
    """Store properties at `path`. The node refuses those that would have no effect."""
    properties = unwrap_properties(given)
    request = ClientRequest(
        method="PUT",
        path=path,
        options=[("allow_unknown", "true")] if allow_unknown else (),
        headers={"content-type": "application/json"},
        body=json.dumps({"props": properties}).encode(),
        is_idempotent=True,
    )
    expect_status(await shared.exchange(request), 204, read=False)
