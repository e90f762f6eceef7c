"""Runs blocking client code in virtual time, with a greenlet in place of each thread."""

from greenlet import getcurrent, greenlet

from dynamo.client.network.blocking import BlockingConnections


async def in_thread(function, *args):
    """Call a function that may use `block_on`. Cancellation interrupts it, as Ctrl-C would."""
    thread = greenlet(function)
    step = thread.switch(*args)
    while not thread.dead:
        try:
            result = await step
        except BaseException as error:
            step = thread.throw(error)
        else:
            step = thread.switch(result)
    return step


def block_on(awaitable):
    """Block the calling virtual thread, and let the others run meanwhile."""
    return getcurrent().parent.switch(awaitable)


def use_virtual_threads(patch, connections):
    """Make every `SyncClient` wait and send through these asynchronous `connections`."""

    def blocking(method):
        async def call(_self, *args):
            return block_on(method(*args))

        return call

    for name in ("exchange", "wait", "sleep"):
        patch.setattr(BlockingConnections, name, blocking(getattr(connections, name)))
