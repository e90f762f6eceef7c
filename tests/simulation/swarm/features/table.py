"""The features that bring their own clients and rules to the swarm (`clients.py`), by name."""

from tests.simulation.swarm.conditions.clients import ConsistentClients
from tests.simulation.swarm.conditions.races import RaceClients
from tests.simulation.swarm.features.copies import CopyClients
from tests.simulation.swarm.features.policies import PolicyClients
from tests.simulation.swarm.features.pubsub import PubSubClients
from tests.simulation.swarm.features.refusals import RefusalClients
from tests.simulation.swarm.features.restores import RestoreClients
from tests.simulation.swarm.features.unseen import UnseenClients
from tests.simulation.swarm.keys.clients import KeyClients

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
