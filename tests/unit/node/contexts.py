"""A context for tests of single parts of a node."""

from dataclasses import fields
from types import SimpleNamespace

from dynamo.config import ClusterConfig, NodeConfig
from dynamo.node.context import NodeContext
from dynamo.node.stats import Counters


def node_context(**given):
    """A context with only what is given: its own fields, settings, cluster times, and stores."""
    ctx = NodeContext.__new__(NodeContext)
    ctx.config, ctx.cluster = (
        SimpleNamespace(**{one.name: given.pop(one.name, one.default) for one in fields(settings)})
        for settings in (NodeConfig, ClusterConfig)
    )
    times = ("now_ms", "sure_ms", "passed_ms")
    ctx.time = SimpleNamespace(**{name: given.pop(name, lambda: 0) for name in times})
    complete = SimpleNamespace(is_over=True, may_lack=lambda key: False)
    ctx.stores, ctx.terms = SimpleNamespace(refill=complete), SimpleNamespace(acceptor=None)
    ctx.counters, ctx.wall_ms = Counters(), lambda: 0
    for name, value in given.items():
        setattr(ctx if name in NodeContext.__slots__ else ctx.stores, name, value)
    return ctx
