"""The features that bring their own clients and rules to the swarm (`clients.py`), by name."""

from tests.simulation.features.copies import CopyClients
from tests.simulation.features.pubsub import PubSubClients
from tests.simulation.features.unseen import UnseenClients
from tests.simulation.keys.clients import KeyClients

FEATURES = {
    "keys": KeyClients,
    "copies": CopyClients,
    "pubsub": PubSubClients,
    "unseen": UnseenClients,
}
