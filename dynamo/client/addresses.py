"""Determines a client's endpoints from its argument, the environment or the default."""

import os
from collections.abc import Sequence
from typing import Final

from dynamo.client.network.endpoints import normalize_origin
from dynamo.errors import ConfigError

_VARIABLE: Final = "DYNAMO_NODES"
_DEFAULT: Final = "http://127.0.0.1:8098"


def endpoint_urls(given: str | Sequence[str] | None) -> Sequence[str]:
    """Return the URLs to connect to. A string may contain several, separated by commas.

    Raises:
        ConfigError: the environment variable is needed, and is malformed.
    """
    if given is not None:
        return _split(given) if isinstance(given, str) else given
    urls = _split(os.environ.get(_VARIABLE, "").strip() or _DEFAULT)
    try:
        # The command line reads the same variable, and accepts `host:port` in it.
        return [
            normalize_origin(f"http://{url}" if ":" in url and "//" not in url else url)
            for url in urls
        ]
    except ConfigError as error:
        raise ConfigError(f"{_VARIABLE}: {error}") from None


def _split(text: str) -> list[str]:
    # Leave a URL with a password intact, so that no part of the password is quoted in an error.
    return [text] if "@" in text else [url.strip() for url in text.split(",")]
