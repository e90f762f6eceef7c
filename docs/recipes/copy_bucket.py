"""Copies what one side of a split wrote: `python copy_bucket.py SOURCE TARGET BUCKET SINCE_S`.

SOURCE and TARGET are the URLs of a node in each cluster. SINCE_S is the Unix time at which the
split began. With 0 all keys are copied, also those that the target has deleted.
"""

import sys

from dynamo import SyncClient


def copy_bucket(source_url: str, target_url: str, bucket: str, since_s: float) -> None:
    """Write each key that has a value from `since_s` or later to the target, with all siblings."""
    with SyncClient([source_url]) as stopped, SyncClient([target_url]) as live:
        source = stopped.bucket(bucket)
        target = live.bucket(bucket)
        source.set_properties({"r": 1})
        for key in source.list_keys():
            found = source.get(key)
            # A read gives the time of a value in whole seconds.
            if any(value.modified_at_ms >= int(since_s) * 1000 for value in found.values):
                for value, ttl_s in zip(found.siblings, found.ttls_s, strict=True):
                    if not value.deleted:
                        ttl_s = 0 if ttl_s is None else max(ttl_s, 0.001)  # 0 never expires
                        target.put(key, value, context=found.context, ttl_s=ttl_s, ttl_jitter=0)


if __name__ == "__main__":
    copy_bucket(sys.argv[1], sys.argv[2], sys.argv[3], float(sys.argv[4]))
