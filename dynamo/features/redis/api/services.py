"""The services of one node for its Redis clients."""

from dynamo.api.api import Api
from dynamo.features.redis.api.databases import DatabaseService
from dynamo.features.redis.api.operations import OperationRunner
from dynamo.features.redis.api.pops import PopRunner
from dynamo.features.redis.api.pubsub import PubSub
from dynamo.features.redis.api.scripts import ScriptStore
from dynamo.node.node import Node


class RedisServices:
    """What Redis commands use in addition to `Api`.

    Attributes:
        operations: runs batches of operations on data types.
        databases: the numbered databases.
        pops: pops that name several keys, or block.
        scripts: the Lua scripts that clients have loaded.
        pubsub: publish and subscribe.
    """

    def __init__(self, api: Api, node: Node) -> None:
        self.operations = OperationRunner(node, api.objects, api.datatypes, api.keys, api.gate)
        # A separate instance, so that internal reads do not count as clients' hits or misses.
        uncounted = OperationRunner(node, api.objects, api.datatypes, api.keys, api.gate)
        self.databases = DatabaseService(node, uncounted, api.new_answer_memory)
        self.pops = PopRunner(node, self.databases, uncounted)
        self.scripts = ScriptStore(node, self.databases)
        self.pubsub = PubSub(node, api.logins)
