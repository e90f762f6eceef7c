"""The features that bring their own clients and rules to the swarm (`clients.py`), by name."""

from tests.simulation.conditions.clients import ConsistentClients
from tests.simulation.conditions.races import RaceClients
from tests.simulation.features.copies import CopyClients
from tests.simulation.features.policies import PolicyClients
from tests.simulation.features.pubsub import PubSubClients
from tests.simulation.features.refusals import RefusalClients
from tests.simulation.features.restores import RestoreClients
from tests.simulation.features.unseen import UnseenClients
from tests.simulation.keys.clients import KeyClients

FEATURES = {
    "keys": KeyClients,
    "copies": CopyClients,
    "pubsub": PubSubClients,
    "unseen": UnseenClients,
    "policies": PolicyClients,
    "restores": RestoreClients,
    "refusals": RefusalClients,
    "consistent": ConsistentClients,
    "races": RaceClients,
}
