"""Lets a waiting request poll its simulated connection, which has no file descriptor.

A node that has paused reading learns of a disconnect only in this way.
"""

from contextlib import contextmanager
from unittest.mock import patch

from dynamo.api.client_source import ClientSource
from dynamo.api.fairness import waits
from tests.planted.replacing import replaced

_FIRST_DESCRIPTOR = 2**30  # above those of real files


@contextmanager
def pollable_connections():
    """Give a descriptor to each client connection that is opened within the block."""
    endpoints = {}

    def wrap(attach):
        def attach_with_descriptor(client, transport, *arguments):
            attach(client, transport, *arguments)
            client.descriptor = _FIRST_DESCRIPTOR + len(endpoints)
            endpoints[client.descriptor] = transport

        return attach_with_descriptor

    def has_hung_up(descriptor):
        return endpoints[descriptor]._finished

    with (
        replaced(ClientSource, "attach", wrap),
        patch.object(waits, "has_hung_up", has_hung_up),
        patch.object(waits, "is_readable", has_hung_up),
        patch.object(waits, "is_reset", lambda descriptor: endpoints[descriptor].gone),
    ):
        yield
