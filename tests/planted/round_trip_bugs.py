"""Planted bugs that change the expiry of an entry that was read and sent back."""

from msgspec.structs import replace

from dynamo.api.bulk import ObjectPut
from tests.planted.replacing import replaced


def applies_the_default_ttl():
    def wrong(own_options):
        def without_zero(put, options):
            if put.is_sent_back and not put.ttl_s:
                return options
            return own_options(put, options)

        return without_zero

    return replaced(ObjectPut, "own_options", wrong)


def applies_jitter_again():
    def wrong(own_options):
        def with_jitter(put, options):
            kept = own_options(put, options)
            return replace(kept, ttl_jitter=options.ttl_jitter)

        return with_jitter

    return replaced(ObjectPut, "own_options", wrong)
