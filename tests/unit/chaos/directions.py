"""The directions of the usual cuts, as their faults give them."""

from chaos.faults import links
from chaos.faults.fault import Fault
from chaos.faults.links import TrafficKind


def isolate(node, nodes):
    return Fault.of("split", node).directions({*nodes, node})


def between(one, other):
    return bridge([one], "", [other])


def bridge(left, middle, right):
    return Fault.of("cut", [*left], [*right]).directions([*left, middle, *right])


def requests_only(directions):
    return links.narrow_to_traffic(TrafficKind.REQUESTS, directions)


def replies_only(directions):
    return links.narrow_to_traffic(TrafficKind.REPLIES, directions)
