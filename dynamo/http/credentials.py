"""The user and password in the header `Authorization` (RFC 7617)."""

import binascii

from dynamo.api.logins import MALFORMED_CREDENTIALS, LoginCredentials
from dynamo.http.request import Headers


def credentials_in(headers: Headers) -> LoginCredentials | None:
    """The Basic credentials; None without the header. The password may contain colons."""
    if not (header := headers.get("Authorization")):
        return None
    scheme, _, encoded = header.partition(" ")
    try:
        user, colon, password = binascii.a2b_base64(encoded.strip(), strict_mode=True).partition(
            b":"
        )
    except ValueError:
        return MALFORMED_CREDENTIALS
    if scheme.lower() != "basic" or not colon:
        return MALFORMED_CREDENTIALS
    return LoginCredentials(user.decode("utf-8", "replace"), password)
