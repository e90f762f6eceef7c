"""Adapts the response to a precautionary delete for the Python client of release 0.8.0.

That client raises a definite error for a 404 with zero primaries, although the tombstone was
stored. It therefore gets the same information as a warning, which it passes on to the application.
"""

from typing import Final

from dynamo.core.support.warning_codes import WarningCode
from dynamo.http.request import HttpRequest

ONLY_STAND_INS: Final = (
    f"{WarningCode.ONLY_STAND_INS}: no primary was reached, so a tombstone was stored in case"
    " one has a value"
)


def may_be_older_client(request: HttpRequest) -> bool:
    """Whether a delete looks like that client's: a POST with aiohttp's default user agent."""
    return request.method == "POST" and " aiohttp/" in request.headers.get("user-agent", "")
