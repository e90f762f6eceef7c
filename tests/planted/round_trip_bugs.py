"""Planted bugs that change the expiry of an entry that was read and sent back."""

from unittest.mock import patch

from msgspec.structs import replace

from dynamo.api.bulk import ObjectPut
from dynamo.core.objects import write_plan
from tests.planted.replacing import replaced


def applies_the_default_ttl():
    return patch.object(write_plan, "gets_default_ttl", lambda *_: True)


def applies_jitter_again():
    def wrong(options_with_ttl):
        def with_jitter(put, options):
            kept = options_with_ttl(put, options)
            return replace(kept, ttl_jitter=options.ttl_jitter)

        return with_jitter

    return replaced(ObjectPut, "options_with_ttl", wrong)
