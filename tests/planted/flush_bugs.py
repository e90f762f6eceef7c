"""Planted bugs in flushes. Each omits a step of `core/objects/generations.py`."""

import asyncio

from dynamo.core.objects.generations import GenerationRegistry
from dynamo.node.flush import quorum
from dynamo.node.flush.flusher import Flusher
from dynamo.node.flush.guard import FlushAgreementGuard
from dynamo.node.flush.lost_flushes import LostFlushCheck
from dynamo.node.flush.sweeper import FlushedKeySweeper
from dynamo.node.requests import batcher
from tests.planted.replacing import replaced


def _nothing(_right):
    return lambda *_, **__: asyncio.sleep(0)


def any_nodes_will_do():
    """A flush is answered when the nodes that are up have it."""
    return replaced(quorum, "can_flush_without", lambda _: lambda *_: True)


def wiped_node_trusts_one_peer():
    """A node that lost its disk acknowledges writes before it knows of all flushes."""
    return replaced(LostFlushCheck, "refusal_of", lambda _: lambda *_: None)


def gossip_will_tell():
    """Replicas answer a coordinator that has not heard of a flush."""
    return replaced(
        FlushAgreementGuard,
        "delay_reply_if_flush_missed",
        lambda _: lambda _self, _request, asked: asked,
    )


def no_second_attempt():
    """A request that hears of a flush ends in the generation in which it began."""
    return replaced(batcher, "retry_flushed_requests", lambda _: lambda *_: None)


def counts_from_its_own():
    """A flush takes the generation after the one that its own node knows."""

    def wrong(right):
        async def store(it, generations):
            if any(one > it._generations.current_generation(one.bucket) for one in generations):
                await right(it, generations)

        return store

    return replaced(Flusher, "_store", wrong)


def regions_hear_later():
    """A flush is answered by its own region, and comparisons bring it to the others."""
    return replaced(Flusher, "_store", lambda _: lambda it, some: it._quorum.store(some))


def new_regions_miss_generations():
    """Only a flush itself tells other regions a generation."""
    return replaced(Flusher, "send_generations", _nothing)


def joins_with_its_flushes():
    """A region keeps its generations when it joins a share."""
    return replaced(GenerationRegistry, "next_era", lambda _: lambda _self: 0)


def never_sweeps():
    """Flushed keys are only hidden."""
    return replaced(FlushedKeySweeper, "_sweep", _nothing)
