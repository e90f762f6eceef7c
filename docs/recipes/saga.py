"""An order across three services: `python saga.py order ID CITY`, `recover` or `show`.

With CRASH_AFTER=payment, or CRASH_AFTER=undo-payment, the process dies just after that call.
"""

import os
import sys

from dynamo import SyncClient

client = SyncClient(os.environ.get("DYNAMO_NODES", "http://127.0.0.1:8098").split(","))
logs = client.bucket("orders", bucket_type="saga-logs")
sets = client.bucket("orders", bucket_type="saga-sets")
unfinished = sets.set("unfinished")

SERVICES = ("stock", "payment", "shipping")


def call(service: str, order: str, city: str) -> bool:
    """Stands for a request to a service; False if it declines. A repeated one does nothing more."""
    if service == "shipping" and city == "Atlantis":
        return False
    sets.set(service).add(order)
    crash_if_asked(service)
    return True


def undo(service: str, order: str) -> None:
    """Stands for the compensation. It does nothing if there is nothing to undo."""
    sets.set(service).remove(order)
    crash_if_asked(f"undo-{service}")


def crash_if_asked(step: str) -> None:
    """Die at the worst moment: the service has acted, and the log does not say so."""
    if os.environ.get("CRASH_AFTER") == step:
        os._exit(9)


def finish(order: str) -> None:
    """Go on from wherever the order's log ends."""
    log = logs.map(order)
    state = log.get().value
    declined_by = state.get("declined_by")
    for service in SERVICES:
        if declined_by or state.get(service):
            continue
        if call(service, order, state["city"]):
            log.update({service: True})
        else:
            declined_by = service
            log.update({"declined_by": service})  # before the first undo, so none is half done
    if declined_by:
        for service in reversed(SERVICES):
            undo(service, order)
    unfinished.remove(order)
    print(f"{order}: cancelled, {declined_by} declined" if declined_by else f"{order}: complete")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["order", order, city]:
            logs.map(order).update({"city": city})
            unfinished.add(order)  # from here on, the order is finished or cancelled for sure
            finish(order)
        case ["recover"]:
            for order in sorted(unfinished.get().value):
                finish(order)
        case ["show"]:
            print({service: sorted(sets.set(service).get().value) for service in SERVICES})
        case _:
            sys.exit(__doc__)
