"""The route for transactions on objects."""

from collections.abc import Iterator

from dynamo.core.bulk.transactions import ENTRIES_MAX
from dynamo.http.epoch_header import EPOCH
from dynamo.http.openapi.answers import WITH_BODY, json_content, json_response, response_ref
from dynamo.http.openapi.parameters import RETRYING
from dynamo.http.routes.route import OBJECTS, HttpRoute


def routes() -> Iterator[HttpRoute]:
    """The routes."""
    yield HttpRoute(
        "POST",
        "/transactions",
        lambda on: on.transactions.run,
        "runTransaction",
        f"Write up to {ENTRIES_MAX} keys of consistent buckets atomically. Either every condition"
        " holds and every write takes effect, or nothing changes. Each entry needs the grant of"
        " its single request, which is that of a read for `check`. Dumps, listings and ranges are"
        " not snapshots, and can show part of a transaction that is in progress.",
        {
            **WITH_BODY,
            "200": json_response("Every write has taken effect.", "TransactionResults"),
            "404": response_ref("UnknownType"),
            "409": response_ref("TransactionRejected"),
            "412": json_response(
                "Nothing has changed, because the conditions of these entries do not hold.",
                "TransactionResults",
            ),
            "422": response_ref("KeyReused"),
        },
        ("timeout", EPOCH, *RETRYING),
        needs=(),  # the handler checks each entry
        tag=OBJECTS,
        body={
            "description": "The entries.",
            "required": True,
            "content": json_content("Transaction"),
        },
    )
