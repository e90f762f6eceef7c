"""Planted bugs in conditional writes and consistent buckets."""

import copy
from contextlib import contextmanager
from dataclasses import replace

from dynamo.api import conditions
from dynamo.api.bulk import BulkRequests
from dynamo.api.objects import ObjectService, puts
from dynamo.client.requests import ClientRequest
from dynamo.client.retryable.writes import WriteRetrier
from dynamo.core import consistent_buckets
from dynamo.core.datatypes.updates import UpdateOutcome
from dynamo.core.encoding.codec import consistent_version_of
from dynamo.core.ids import Dot
from dynamo.core.versioning.conditions import Condition
from dynamo.errors import OutcomeUnknown
from dynamo.features.dumps.node import dump_restorer
from dynamo.node.paxos.modes import UpdateMode, UpdateModeSelector
from dynamo.node.requests.scope import RequestScope
from dynamo.node.requests.writes.forwarder import WriteForwarder
from dynamo.node.updates import objects as object_updates
from dynamo.node.updates.coordinator import DataTypeCoordinator
from dynamo.node.updates.handover import CoordinatorHandover
from dynamo.node.updates.rivals import RivalCoordinators
from tests.planted.replacing import replaced

_KeyInOrder = consistent_buckets._KeyInOrder

# -- a retry meets its own write -------------------------------------------------------------------


def forwarder_tries_again():
    """After a lost connection, the next primary is offered the write."""

    def wrong(right):
        async def forward_to(*arguments):
            try:
                return await right(*arguments)
            except OutcomeUnknown:
                return False

        return forward_to

    return replaced(WriteForwarder, "forward_to_node", wrong)


def without_idempotency_keys():
    """Not a bug: the client does not make its writes retryable."""
    return replaced(WriteRetrier, "may_retry", lambda _: lambda *_: False)


def client_tries_again():
    """The client's failover repeats a write whose outcome is unknown."""
    return replaced(ClientRequest, "may_be_repeated", lambda _: True)


# -- versions --------------------------------------------------------------------------------------


def _with_versions(choose):
    """`choose(key, value, version)` gives the version of each write; None for a new one."""

    def wrong(right):
        return lambda key, value, version=None, covered=None: right(
            key, value, choose(key, value, version), covered
        )

    return replaced(_KeyInOrder, "_write", wrong)


def version_follows_stamp():
    """A value that a new coordinator writes again gets a new version."""

    def wrong(right):
        def keep(key, result):
            key._found = key._found and key._found._replace(version=None)
            return right(key, result)

        return keep

    return replaced(_KeyInOrder, "keep", wrong)


def versions_count_writes():
    """A version is the one before it plus one, so it begins again when the key is gone."""

    def choose(key, _value, version):
        before = key._found.version.counter if key._found else 0
        return version or Dot(bytes(len(key._actor)), before + 1)

    return _with_versions(choose)


def restore_keeps_version():
    """A restored value has the version with which it was dumped."""
    return _with_versions(lambda _key, value, version: version or consistent_version_of(value))


def refusal_is_not_final():
    """A 412 rests on what its coordinator has read, which may be on one replica only."""

    def wrong(right):
        def replace_object(key, operation):
            outcome = right(key, operation)
            if outcome.is_changed:
                return outcome
            key._position.is_agreed = True
            return UpdateOutcome(key._state, outcome.results)

        return replace_object

    return replaced(_KeyInOrder, "replace", wrong)


# -- requests that are not ordered -----------------------------------------------------------------


def _blind_to_consistent(objects):
    properties, objects = objects._properties, copy.copy(objects)
    objects._properties = lambda *bucket: replace(properties(*bucket), consistent=False)
    return objects


def _unordered_bulk(method):
    """A method of `BulkRequests` takes a consistent bucket for a strict one."""

    def wrong(right):
        def run(bulk, *arguments):
            bulk = copy.copy(bulk)
            bulk._objects = _blind_to_consistent(bulk._objects)
            return right(bulk, *arguments)

        return run

    return replaced(BulkRequests, method, wrong)


def _unordered(method):
    """A method of `ObjectService` takes a consistent bucket for a strict one."""

    def wrong(right):
        def run(objects, *arguments, **options):
            return right(_blind_to_consistent(objects), *arguments, **options)

        return run

    return replaced(ObjectService, method, wrong)


def reads_are_not_ordered():
    """A majority's answer is taken for linearizable."""
    return _unordered("read")


@contextmanager
def creation_checks_then_writes():
    """A creation reads the key and then writes it unconditionally, so two creations can win."""
    checked = Condition()

    def wrong_put(right):
        async def put(objects, key, value, context, asked, scope, *rest, **options):
            if not context and objects._properties(key.bucket_type, key.bucket).consistent:
                found = await objects.read(
                    key, asked, RequestScope(scope.timeout_s), objects.view_of_finished_read
                )
                if not found.exists:
                    options["condition"] = checked
            return await right(objects, key, value, context, asked, scope, *rest, **options)

        return put

    def wrong_condition(right):
        return lambda given, *rest, **more: (
            given if given is checked else right(given, *rest, **more)
        )

    with (
        replaced(ObjectService, "put", wrong_put),
        replaced(conditions, "condition_in_consistent_bucket", wrong_condition),
    ):
        yield


def bulk_puts_are_not_ordered():
    return _unordered_bulk("put_many")


def bulk_deletes_are_not_ordered():
    return _unordered_bulk("delete_many")


def touches_are_not_ordered():
    return _unordered("touch")


def restores_are_not_ordered():
    """A dumped state is merged into the replicas."""
    return replaced(
        dump_restorer, "_RestoreGroup", lambda right: lambda *fields: right(*fields[:-1], False)
    )


# -- ordinary buckets ------------------------------------------------------------------------------


def _with_updates(**fields):
    def wrong(right):
        def update(*arguments, **options):
            request = right(*arguments, **options)
            for name, value in fields.items() if request.object_operation else ():
                setattr(request, name, value)
            return request

        return update

    return replaced(DataTypeCoordinator, "update", wrong)


@contextmanager
def any_primary_decides():
    """A conditional write is coordinated like a plain one: by any primary, without claims."""
    with (
        _with_updates(needs_first_primary=False, probes_coordinator=False),
        replaced(RivalCoordinators, "rivals_of", lambda _: lambda *_: set()),
    ):
        yield


def coordinator_is_not_probed():
    """A conditional write is sent into a split that nobody has noticed yet."""
    return _with_updates(probes_coordinator=False)


def former_coordinator_is_not_asked():
    """After a move, the new coordinator misses a winner that is still under way."""
    return replaced(CoordinatorHandover, "former_coordinators", lambda _: lambda *_: [])


def former_coordinator_still_decides():
    """It decides the writes that have reached it before the move ended."""
    return replaced(CoordinatorHandover, "require_current_route", lambda _: lambda *_: None)


def clocks_decide_after_check():
    """A write whose condition has held is concurrent with what it was checked against."""

    def wrong(right):
        return lambda key, value, _context, *rest, **more: right(key, value, {}, *rest, **more)

    return replaced(object_updates, "PutChange", wrong)


def conditions_are_sloppy():
    return replaced(puts, "options_for_condition", lambda _: lambda options, _properties: options)


def conditions_are_not_fenced():
    def wrong(mode_of):
        def without_term(modes, key, *rest):
            mode = mode_of(modes, key, *rest)
            is_ordinary = not modes.conditional_writes_need_term(key)
            return UpdateMode.MERGE if is_ordinary and mode is UpdateMode.CLAIM else mode

        return without_term

    return replaced(UpdateModeSelector, "mode_of", wrong)
