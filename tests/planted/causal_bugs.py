"""Planted bugs in the default conflict policy (`dynamo/core/objects/overwrites.py`)."""

from dynamo.api.objects import writes
from dynamo.api.objects.puts import ObjectPuts
from dynamo.core import conditional_order
from dynamo.core.encoding.codec import is_tombstone
from dynamo.core.quorums.quorum import Conflicts
from dynamo.errors import QuorumError
from dynamo.node.membership.cluster_time import ClusterTime
from dynamo.node.requests import coordinator
from dynamo.node.requests.writes import overwriter
from dynamo.node.requests.writes.delete import DeleteSteps
from dynamo.node.requests.writes.overwriter import Overwriter
from dynamo.node.requests.writes.version_generator import PutChange
from tests.planted.replacing import replaced

# -- writes with a context or a condition ----------------------------------------------------------


def _always_competing(encode_value):
    return lambda value, **options: encode_value(value, **options | {"policy": Conflicts.LATEST})


def update_replaces_unseen_values():
    """A write with a context also replaces whatever its coordinator holds."""
    return replaced(PutChange, "replaces_held_values", lambda _: True)


def update_competes_by_time():
    return replaced(coordinator, "encode_value", _always_competing)


def conditional_write_competes_by_time():
    """Of the winners on two sides of a partition, only the newer one remains."""
    return replaced(writes, "encode_value", _always_competing)


def missing_key_has_no_context():
    """Clients that create the same key send no context, so they overwrite each other."""

    def wrong(right):
        def put(objects, key, value, context, *others, **options):
            return right(objects, key, value, context or None, *others, **options)

        return put

    return replaced(ObjectPuts, "put", wrong)


# -- overwrites whose read reaches most primaries --------------------------------------------------


def overwrite_ignores_its_read():
    """It replaces only what its coordinator holds, so clocks decide against earlier overwrites."""

    def wrong(right):
        def settle(overwrites, put, primaries):
            put.change.context = {}
            right(overwrites, put, primaries)

        return settle

    return replaced(Overwriter, "settle", wrong)


def overwrites_never_compete():
    """Concurrent overwrites become siblings, even in a healthy cluster."""
    return replaced(Overwriter, "settle", lambda right: lambda self, put, _: right(self, put, 0))


def overwrite_does_not_wait_for_majority():
    """With `w=1`, the read of the next overwrite can miss an acknowledged one."""
    return replaced(overwriter, "quorum_of_competing_overwrite", lambda _: lambda quorum, _: quorum)


def overwrite_competes_in_shared_bucket():
    return replaced(overwriter, "with_region", lambda _: lambda value, _region: value)


def overwrite_does_not_compete_within_its_region():
    """Overwrites that bypass the key's first primary become siblings."""
    return replaced(conditional_order, "region_of_overwrite", lambda _: lambda _value: None)


# -- overwrites whose read reaches fewer -----------------------------------------------------------


def _competes_without_majority(*, deletes):
    def wrong(right):
        def settle(overwrites, put, primaries):
            is_affected = is_tombstone(put.change.value) == deletes
            right(overwrites, put, put.write.n if is_affected else primaries)

        return settle

    return replaced(Overwriter, "settle", wrong)


def put_without_majority_competes_by_time():
    return _competes_without_majority(deletes=False)


def delete_without_majority_competes_by_time():
    return _competes_without_majority(deletes=True)


def delete_without_primary_is_acknowledged():
    """It stores a tombstone that covers nothing, so the value returns after the partition."""

    def wrong(right):
        async def read(steps, key_coordinator, deletion):
            try:
                await right(steps, key_coordinator, deletion)
            except QuorumError as error:
                if error.got:
                    raise
                deletion.found.may_exist = True

        return read

    return replaced(DeleteSteps, "read", wrong)


def overwrite_uses_its_own_clock():
    return replaced(ClusterTime, "with_corrected_time", lambda _: lambda _, value: value)
