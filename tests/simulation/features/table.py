"""The features that bring their own clients and rules to the swarm (`clients.py`), by name."""

from tests.simulation.features.flushes import FlushClients

FEATURES = {
    "flushes": FlushClients,
}
