"""The accepted differences from earlier releases. Any other difference is a break to be fixed."""

import sys

from tests.compatibility.comparison import Correction

REJECTED = r"^raises BadRequest, definite=True; stored \[\]$"

CORRECTIONS = [
    Correction(
        "update discarded metadata and the content type.",
        releases=["0.6.0"],
        steps=["metadata: update", "metadata: update a content type"],
        before=r"content_type=application/json>",
        after=r"b'\[1,2\]' \S+json meta=\(\('author'|b'2' content_type=application/ld\+json>",
    ),
    Correction(
        "A missing key's ETag was None, which if_match treats as no condition.",
        releases=["0.6.0"],
        steps=[f"missing_keys: {kind} etag" for kind in ("default", "siblings", "consistent")],
        before="^None$",
        after="^''$",
    ),
    Correction(
        "A write with a missing key's ETag overwrote a value that had been created since.",
        releases=["0.6.0"],
        steps=["conditions: stale ETag of a missing key"],
        before="^None; stored .<b'2'",
        after="^raises ConditionFailed, definite=True; stored .<b'1'",
    ),
    Correction(
        "An undecodable cache entry made get_or_load fail until the entry expired.",
        releases=["0.6.0", "0.7.0"],
        steps=["codec_changes_format: load a damaged value"],
        before="^raises Undecodable",
        after=r"""^\['loaded'\]; stored .<b'\["loaded"\]'""",
    ),
    Correction(
        "Two copies of one value were reported as a conflict.",
        releases=["0.6.0", "0.7.0"],
        steps=["siblings: identical"],
        before="^raises Conflict",
        after="^7$",
    ),
    Correction(
        "update discarded metadata that the codec reads.",
        releases=["0.6.0", "0.8.0"],
        steps=["codec_reads_metadata: update"],
        before="octet-stream>",
        after=r"octet-stream meta=\(\('author'",
    ),
    Correction(
        "update kept the label of the old format, so the new body was decoded wrongly.",
        releases=["0.7.0"],
        steps=["codec_changes_format: update csv"],
        before="'format', 'csv'",
        after=r"^\['a', 'b', '\w+'\]; .*octet-stream>",
    ),
    Correction(
        "A write with the ETag of a bulk read was rejected although the key was unchanged.",
        releases=["0.7.0"],
        steps=["conditions: ETag of a bulk read"],
        before="^raises BadRequest",
        after="^None; stored .<b'2'",
    ),
    Correction(
        "A secret was stored as asterisks, and infinity as null.",
        releases=["0.7.0"],
        steps=["lossy_fields: secret", "lossy_fields: infinity"],
        before=r'"main_field":("\*+"|null)',
        after=REJECTED,
    ),
    Correction(
        "The fields of a subclass were silently dropped.",
        releases=["0.7.0"],
        steps=["lossy_fields: subclass"],
        before='{"kind":"dog"}',
        after=r'^None; .*{"kind":"dog","name":"\w+"}',
    ),
    Correction(
        "update returned the validated value, but stored the unvalidated one.",
        releases=["0.7.0"],
        steps=["validators: assign"],
        before='"main_field":"[A-Z]',
        after=r"""^Model\(main_field='([a-z]+)'.*"main_field":"\1","visits":1""",
    ),
    Correction(
        "update overwrote untouched fields with the class's reading of them, which can lose data."
        " Programs for 0.8.0 rely on the correction, so a backfill must pass rewrite=True.",
        releases=["0.7.0"],
        steps=["migration: backfill"],
        before='"version":2',
        after=r'^Product\(version=2, price=(\d+)00\).*{"version":1,"price":\1}',
        must_warn=True,
    ),
    Correction(
        "update left the previous value under a field's other name, where other classes read it.",
        releases=["0.7.0", "0.8.0"],
        steps=["aliases: update an old name"],
        before=r'{"visits":(\d+),"hits":(?!\1})',
        after=r'{"visits":(\d+),"hits":\1}',
    ),
    Correction(
        "A value that the class's own serializer normalizes was rejected.",
        releases=["0.8.0"],
        steps=[
            f"serializers: {method} {field}"
            for method in ("put", "update")
            for field in ("email", "deduplicated", "stripped")
        ],
        before=REJECTED,
        after="^(?!raises).*; stored .<b'{",
    ),
    Correction(
        "DELETE reported that it had removed a key that never existed.",
        releases=["0.8.0"],
        steps=["two_primaries_down: default DELETE a missing key"],
        before="^204$",
        after="^404$",
    ),
    Correction(
        "One client's concurrent updates overwrote each other. All 16 now take turns.",
        releases=["0.6.0", "0.7.0", "0.8.0"],
        steps=["concurrency: default updates of one key"],
        before="^success; not all stored$",
        after=r"^success; all stored(; (\d|1[0-6]) times slower)?$",
    ),
    Correction(
        "Updates of a busy key timed out in the client's queue.",
        releases=["0.9.0"],
        steps=["concurrency: siblings busy key"],
        before="^TimeoutError",
        after="^success; all stored$",
    ),
    Correction(
        "An unused bucket type with w=1 made the dump fail, which left nothing to restore.",
        releases=["0.9.0"],
        steps=["commands: dump with a node down", "commands: restore with a node down"],
        before="^exits with [12]$",
        after="^exits with 0$",
    ),
    Correction(
        "A restored bucket lost the TTL that it had inherited from its type.",
        releases=["0.7.0", "0.9.0"],
        steps=["commands: restore"],
        before="ttl_s=None$",
        after=r"^exits with 0; stored \[b'v'\]; ttl_s=3600$",
    ),
    Correction(
        "Both results are right: newer samples have a type with w=all, whose writes fail while one"
        " of three nodes is down. The status does not change for an operator who keeps the sample.",
        releases=["0.6.0", "0.7.0", "0.8.0"],
        steps=["commands: status with a node down"],
        before="^exits with 5$",
        after="^exits with 6$",
        round="the candidate's sample",
    ),
]

if sys.version_info < (3, 12):
    CORRECTIONS.append(
        Correction(
            "asyncio.wait_for lost the cancellation of a queued update, which then wrote.",
            releases=["0.9.0"],
            steps=[
                f"concurrency: {kind} cancellation"
                for kind in ("default", "siblings", "consistent")
            ],
            before="^a cancelled update completed$",
            after="^all cancelled$",
        )
    )
