"""Planted bugs in the rules that keep transactions whole in a dump."""

from msgspec.structs import replace

from dynamo.features.dumps.commands.page_source import PageSource
from dynamo.features.dumps.commands.whole_transactions import TrackedPass
from dynamo.features.dumps.node.change_collector import ChangeCollector
from dynamo.features.dumps.node.dump_reader import DumpReader
from tests.planted.replacing import replaced


def pages_start_before_nodes_track():
    def wrong(collect):
        async def only_after_pages(tracked, **options):
            if options or tracked._state.session:
                await collect(tracked, **options)

        return only_after_pages

    return replaced(TrackedPass, "_collect", wrong)


def _ignoring_locks(name):
    def wrong(read):
        async def without_locked_keys(reader, request):
            page = await read(reader, request)
            return replace(page, locked=[]) if page.locked else page

        return without_locked_keys

    return replaced(DumpReader, name, wrong)


def page_ignores_a_lock():
    return _ignoring_locks("read_page")


def reread_ignores_a_lock():
    return _ignoring_locks("reread")


def hold_is_trusted():
    """Nothing that nodes record after the start of a hold is read again."""

    def wrong(collect):
        async def without_later_keys(source, request):
            found = await collect(source, request)
            return replace(found, keys=[]) if request.holds and request.verifies else found

        return without_later_keys

    return replaced(PageSource, "collect", wrong)


def any_nodes_may_be_absent():
    return replaced(ChangeCollector, "_absence_problem", lambda _: lambda *_arguments: "")


def keys_without_a_value_are_not_read():
    def wrong(merge):
        return lambda reader, listings, prefix, request: merge(
            reader, listings, prefix, replace(request, is_tracked=False)
        )

    return replaced(DumpReader, "_merge_listings", wrong)
