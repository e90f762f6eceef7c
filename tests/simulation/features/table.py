"""The features that bring their own clients and rules to the swarm (`clients.py`), by name."""

from tests.simulation.features.collections import CollectionClients
from tests.simulation.features.copies import CopyClients
from tests.simulation.features.flushes import FlushClients
from tests.simulation.features.lists import ListClients
from tests.simulation.features.ordering import OrderingClients
from tests.simulation.features.pubsub import PubSubClients
from tests.simulation.features.unseen import UnseenClients

FEATURES = {
    "collections": CollectionClients,
    "copies": CopyClients,
    "flushes": FlushClients,
    "ordering": OrderingClients,
    "pubsub": PubSubClients,
    "lists": ListClients,
    "unseen": UnseenClients,
}
