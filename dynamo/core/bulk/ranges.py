"""The JSON of one page of a range with values, as nodes write it and clients read it."""

from dynamo.core.bulk.bulk import BulkResponseBody


class RangeResponseBody(BulkResponseBody, omit_defaults=True):
    """The response to a bulk get, with the fields of a query's page.

    Attributes:
        continuation: present if more results may follow.
        partial: keys may be missing, which the request has allowed.
    """

    continuation: str | None = None
    partial: bool = False
