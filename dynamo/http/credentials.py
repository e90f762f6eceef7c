"""The user and password in the header `Authorization` (RFC 7617)."""

import binascii

from dynamo.api.logins import LoginCredentials
from dynamo.http.request import Headers


def credentials_in(headers: Headers) -> LoginCredentials | None:
    """The Basic credentials; None if missing or malformed. The password may contain colons."""
    scheme, _, encoded = headers.get("Authorization", "").partition(" ")
    try:
        user, colon, password = binascii.a2b_base64(encoded.strip(), strict_mode=True).partition(
            b":"
        )
    except ValueError:
        return None
    is_basic = scheme.lower() == "basic" and colon
    return LoginCredentials(user.decode("utf-8", "replace"), password) if is_basic else None
