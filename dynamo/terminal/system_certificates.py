"""Postpones reading the system's CA certificates until a command makes a TLS connection.

Importing aiohttp creates two TLS contexts, and each parses all of these certificates. That takes a
fifth of the time of `dynamo get`, which rarely needs them. The contexts trust the same CAs either
way. Only the command line does this, because a library must not patch its application's modules.
"""

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

_LOAD = "set_default_verify_paths"

_CONNECT_METHODS = ("wrap_bio", "wrap_socket")


@contextmanager
def system_certificates_postponed() -> Iterator[None]:
    """TLS contexts that are created in this block read the system's CAs when they first connect."""
    load = getattr(ssl.SSLContext, _LOAD)

    def postpone(context: ssl.SSLContext) -> None:
        for method in _CONNECT_METHODS:
            setattr(context, method, partial(load_and_connect, context, method))

    def load_and_connect(
        context: ssl.SSLContext, method: str, *args: object, **options: object
    ) -> object:
        load(context)
        for replaced in _CONNECT_METHODS:
            vars(context).pop(replaced, None)
        return getattr(context, method)(*args, **options)

    setattr(ssl.SSLContext, _LOAD, postpone)
    try:
        yield
    finally:
        setattr(ssl.SSLContext, _LOAD, load)
