"""Planted bugs in data types. Models and simulations detect each of them."""

from collections.abc import Iterator
from contextlib import contextmanager

from msgspec.structs import replace

from dynamo.core.datatypes import join, updates
from dynamo.core.datatypes.content import ActorTotal, Kind
from dynamo.core.datatypes.draft import Draft
from dynamo.core.datatypes.merging import deletes, incarnations
from dynamo.core.datatypes.merging.overlay import ContentOverlay
from dynamo.core.datatypes.merging.resets import ResetFinder
from dynamo.core.versioning.siblings import EMPTY
from dynamo.node.updates.updater import Updater
from tests.planted.replacing import replaced


@contextmanager
def expires_then_chooses() -> Iterator[None]:
    """Expired siblings are left out before the newest is chosen."""

    def wrong(right):
        def joined(versions, now_ms):
            alive = [one for one in versions if not one.incarnations or right([one], now_ms)]
            return right(alive, now_ms)

        return joined

    with replaced(join, "join", wrong):
        yield


@contextmanager
def a_touch_is_a_write() -> Iterator[None]:
    """A touch writes the content anew, under its own dot and time."""

    def wrong(right):
        def touch(draft, operation):
            result = right(draft, operation)
            if draft.content is not None:
                draft.content.root = draft._copy(draft.content.root)
            return result

        return touch

    with replaced(Draft, "_touch", wrong):
        yield


@contextmanager
def deletes_do_not_say_what_they_saw() -> Iterator[None]:
    """Tombstones and strings are stored without the key's clock."""

    def wrong(right):
        def to_value(version, *rest):
            is_plain = not version.incarnations or version.incarnations[-1].kind is Kind.STRING
            return right(version._replace(seen={}) if is_plain else version, *rest)

        return to_value

    with replaced(updates, "encode_version", wrong):
        yield


@contextmanager
def runs_move() -> Iterator[None]:
    """Each increment gives its run a new dot."""

    def wrong(right):
        def increment(draft, kind, by, path):
            number = right(draft, kind, by, path)
            node = draft._find(kind, path)
            *others, run = node.entries
            assert type(run) is ActorTotal
            node.entries = (*others, replace(run, counter=draft.dot.counter))
            return number

        return increment

    with replaced(Draft, "_increment", wrong):
        yield


@contextmanager
def replaces_what_the_client_saw() -> Iterator[None]:
    """An update replaces the siblings that the client's context covers, joined or not."""

    def wrong(right):
        def after(state, actor, floor, update, *more):
            updated = right(state, actor, floor, update, *more)
            if updated.state is state:
                return updated
            return updated._replace(state=updated.state.supersede(update.context or {}))

        return after

    with replaced(updates, "state_after_update", wrong):
        yield


@contextmanager
def a_delete_wins() -> Iterator[None]:
    """A tombstone hides every concurrent value."""

    def wrong(right):
        def joined(versions, now_ms):
            return right(versions, now_ms) if all(one.incarnations for one in versions) else None

        return joined

    with replaced(join, "join", wrong):
        yield


@contextmanager
def time_removes() -> Iterator[None]:
    """An update that takes its key for expired drops what it held."""
    with replaced(updates, "_unsettled", lambda _: lambda expired, settled_ms: []):
        yield


@contextmanager
def removals_spare_expired_incarnations() -> Iterator[None]:
    """A removal or delete leaves alone what it takes for expired."""

    def wrong(right):
        def apply(draft, operation):
            expired, draft.expired = draft.expired, []
            result = right(draft, operation)
            draft.expired = expired
            return result

        return apply

    with replaced(Draft, "apply", wrong):
        yield


@contextmanager
def the_longer_incarnation_wins() -> Iterator[None]:
    """An update that names no TTL has a say in the expiry."""

    def wrong(right):
        def expire(draft, content, at_ms):
            right(draft, content, at_ms)
            content.named_by = None

        return expire

    with replaced(Draft, "_expire", wrong):
        yield


@contextmanager
def the_latest_claim_wins() -> Iterator[None]:
    """Claims are ranked as other texts are."""
    with replaced(Draft, "_confirm", lambda _: lambda draft, won: None):
        yield


@contextmanager
def overlap_is_one_life() -> Iterator[None]:
    """Incarnations that overlap in time end together."""
    with replaced(incarnations, "_is_copy", lambda _: incarnations._overlap):
        yield


@contextmanager
def any_update_extends() -> Iterator[None]:
    """An update stores all incarnations that it shows as one."""
    with replaced(
        ContentOverlay,
        "split_into_incarnations",
        lambda _: lambda _self, content, _: [content] * bool(content),
    ):
        yield


@contextmanager
def resets_are_not_recorded() -> Iterator[None]:
    """A removal drops a run whole."""
    with replaced(ResetFinder, "resets_to_store", lambda _: lambda *_, **__: ([], [])):
        yield


@contextmanager
def a_save_is_a_new_session() -> Iterator[None]:
    """Each update gets an origin of its own."""

    def wrong(right):
        return lambda *arguments, is_new: right(*arguments, is_new=True)

    with replaced(deletes, "origins_after_update", wrong):
        yield


@contextmanager
def a_confirmed_claim_drops_pending_ones() -> Iterator[None]:
    """Also those of other regions, which may be about to win there."""
    with replaced(Draft, "is_claim_of_this_region", lambda _: lambda _draft, _entry: True):
        yield


@contextmanager
def updates_skip_the_read() -> Iterator[None]:
    """The coordinator of an update goes by its own copy."""

    def wrong(right):
        def after(it, key_request, *rest):
            key_request.state = EMPTY
            return right(it, key_request, *rest)

        return after

    with replaced(Updater, "apply", wrong):
        yield


@contextmanager
def winner_is_not_confirmed() -> Iterator[None]:
    """An operation with one winner is acknowledged as soon as a majority has its write."""

    async def confirm(*_):
        return None

    with replaced(Updater, "confirm_conditional_write", lambda _: confirm):
        yield
