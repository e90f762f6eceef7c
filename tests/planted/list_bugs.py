"""Planted bugs in queues (see `bugs.py`)."""

from dynamo.core.datatypes.lists import ListEditor
from dynamo.core.datatypes.operations import Pop
from dynamo.features.redis.api import operations, pops
from dynamo.features.redis.node.blocking_pops.wait_queues import WaitQueues
from tests.planted.replacing import replaced


def pushes_run_beside_earlier_commands():
    """A push is one more write of its pipeline."""
    return replaced(operations, "is_list_push", lambda _: lambda _operation: False)


def waiters_are_not_woken():
    """A job that comes after a blocking pop waits for the next one."""
    return replaced(WaitQueues, "_tickets_to_wake", lambda _: lambda *_arguments: [])


def pops_go_on_for_clients_that_have_gone():
    """A pop ends only with its timeout."""
    return replaced(pops, "_require_present", lambda _: lambda _waiter: None)


def failed_pops_had_no_effect():
    """A blocking pop is repeated after any failure, as a read is."""

    def wrong(right):
        async def attempt(*arguments):
            try:
                return await right(*arguments)
            except pops.DynamoError as error:
                error.definite = True
                raise

        return attempt

    return replaced(pops.PopRunner, "_pop_from", wrong)


def the_last_pop_stores_nothing():
    """A pop that leaves its key missing is taken for one that found it missing."""

    def wrong(right):
        def change(editor, operation):
            result = right(editor, operation)
            editor.is_changed &= not (type(operation) is Pop and editor.content is None)
            return result

        return change

    return replaced(ListEditor, "_change_list", wrong)


def all_pushes_go_to_the_end():
    """LPUSH is RPUSH."""

    def wrong(right):
        return lambda editor, texts, **_: right(editor, texts, at_end=True)

    return replaced(ListEditor, "_push", wrong)
