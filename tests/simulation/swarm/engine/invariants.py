"""The invariants that hold after every simulation, whatever its parts.

converged  Without help from clients, all primaries come to store the same state of each key, no
           other node stores it, and no hint remains.
unlocked   A read of a key that is still locked succeeds, and removes the lock from all replicas.
           If the round trips for that exceed the read's timeout, the next read succeeds.
hints      Each node can account for every hint that it has stored.
chunks     Each large collection has all of its chunks, and no chunk is left over.
stalls     No node has read an uncached page on its event loop.

In addition, `guarantees.py` checks every request, `in_world` fails if a node logs an unexpected
error, and `runner.run` checks dots, stored hash trees and missed wake-ups.
"""

from contextlib import suppress

from chaos.simulation.world import until
from dynamo.core.datatypes.locks import visible_lock
from dynamo.core.encoding.codec import decode_siblings
from dynamo.core.ids import decode_key
from dynamo.storage.records import PARTITION_BYTES, unseal
from dynamo.storage.tables import Table
from tests.simulation.support.chunks import lasting_wrong_chunks
from tests.simulation.support.copies import hint_accounting_errors
from tests.simulation.swarm.engine.guarantees import REQUEST_ROUND_TRIPS, TRANSACTION_ROUND_TRIPS
from tests.simulation.swarm.engine.ports import ask_http, ask_redis
from tests.simulation.swarm.engine.site import path_of
from tests.simulation.swarm.engine.workload import REDIS_TIMEOUT_S

CONVERGENCE_S_MAX = 300


async def wait_for_convergence(site):
    worlds = site.worlds
    with suppress(TimeoutError):
        await until(
            lambda: not any(next(_leftovers(world), None) for world in worlds),
            within_s=CONVERGENCE_S_MAX,
            every_s=1,
        )
        return
    for world in worlds:
        for leftover in _leftovers(world):
            site.report(*leftover)


async def check_locks(site):
    def locked_keys():
        return [
            key
            for key, states in _stored_states(site.world).items()
            if any(visible_lock(decode_siblings(state)) for state in states.values())
        ]

    async def read(key):
        node = site.entry_nodes[0]
        if key.bucket_type == b"redis":
            response = await ask_redis(node, int(key.bucket), [("TYPE", key.key)])
        else:
            response = await ask_http(node, "GET", f"{path_of(key)}/keys/{key.key.decode()}")
        return response.failure

    resolving_s = (REQUEST_ROUND_TRIPS + TRANSACTION_ROUND_TRIPS) * site.round_trip_s
    for key in map(decode_key, locked_keys()):
        failure = await read(key)
        if failure and key.bucket_type == b"redis" and resolving_s > REDIS_TIMEOUT_S:
            failure = await read(key)
        if failure:
            site.report("unlocked", key, failure)
            return
    with suppress(TimeoutError):
        await until(lambda: not locked_keys(), within_s=60, every_s=1)
    for key in locked_keys():
        site.report("unlocked", key, "a replica still stores its lock")


async def check_nodes(site):
    worlds = site.worlds
    site.violations += await lasting_wrong_chunks(*worlds)
    for world in worlds:
        for text in hint_accounting_errors(world):
            site.report("hints", "*", text)


def check_stalls(site):
    for world in site.worlds:
        site.violations += world.stalls.broken_rules()


def _leftovers(world):
    """Yield the rule, key and description of all that the nodes have yet to repair."""
    for node in world.running_nodes():
        if node.stores.hints.hint_count:
            yield "converged", "*", f"{node.view.me} holds {node.stores.hints.hint_count} hints"
    view = next(world.running_nodes()).view
    for key, states in _stored_states(world).items():
        primaries = set(view.primaries(key))
        if set(states) != primaries or len(set(states.values())) > 1:
            sizes = {name: len(state) for name, state in states.items()}
            yield "converged", key, f"the primaries are {sorted(primaries)}, and the sizes {sizes}"


def _stored_states(world):
    states = {}
    for name in world.names:
        for place, record in world.machines[name].disk.scan(Table.OBJECTS, b"", None, 10**9):
            key, state = unseal(place, PARTITION_BYTES, record)
            states.setdefault(bytes(key), {})[name] = bytes(state)
    return states
