"""Planted bugs that change the expiry of an entry that was read and sent back."""

from msgspec.structs import replace

from dynamo.api.bulk import ObjectPut
from tests.planted.replacing import replaced


def applies_the_default_ttl():
    def wrong(options_with_ttl):
        def without_zero(put, options, *rest):
            if put.is_sent_back and not put.ttl_s:
                return options
            return options_with_ttl(put, options, *rest)

        return without_zero

    return replaced(ObjectPut, "options_with_ttl", wrong)


def applies_jitter_again():
    def wrong(options_with_ttl):
        def with_jitter(put, options, *rest):
            kept = options_with_ttl(put, options, *rest)
            return replace(kept, ttl_jitter=options.ttl_jitter)

        return with_jitter

    return replaced(ObjectPut, "options_with_ttl", wrong)
