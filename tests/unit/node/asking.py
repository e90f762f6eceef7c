"""Asks one part of a node as a peer does."""

import math

from dynamo.core.ids import NodeId
from dynamo.node.part import IncomingCall


def ask(part, request, respond=lambda reply: None):
    part.handlers()[type(request)](request, IncomingCall(NodeId("n0"), math.inf, respond))
