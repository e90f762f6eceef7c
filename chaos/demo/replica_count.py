"""Changes N in the demo's bucket types, for the page and for a settings file.

A change is stored in the cluster, where it outranks the settings. A new settings file therefore
takes effect only if its N is stored in the same way.
"""

from collections.abc import Collection, Mapping
from typing import Final, cast

from chaos.clusters.control import ClusterControl
from chaos.clusters.local.waiting import wait_until
from chaos.clusters.real.conflicts import LOAD_BUCKET
from chaos.demo.consistent_type import CONSISTENT_TYPE
from chaos.errors import SettingError
from dynamo.client.client import Client
from dynamo.client.reports import parse_report
from dynamo.core.reports.bucket_types import TypeStatus
from dynamo.core.reports.members import KeyLocation
from dynamo.local.cluster import N_VAL_DEFAULT
from dynamo.local.cluster_directory import SHARED
from dynamo.settings.advice import find_quorums_above
from dynamo.settings.toml_files import load_shared

_MOVE_S_MAX: Final = 30.0  # a longer move continues in the background
_REQUEST_S_MAX: Final = 10.0


async def apply_configured_n(cluster: ClusterControl, *, has_consistent_type: bool) -> None:
    """Give the demo's types the N of its settings. Raises `DynamoError` if that fails.

    The consistent type follows untyped buckets, unless the settings give it its own N.
    """
    node = next(iter(cluster.nodes.values()))
    counts = {"default": node.settings.cluster.bucket_defaults.get("n_val", N_VAL_DEFAULT)}
    if has_consistent_type:
        given = load_shared(cluster.data_dir / SHARED).cluster
        properties = given.types.get(CONSISTENT_TYPE, given.type_defaults)
        counts[CONSISTENT_TYPE] = properties.get("n_val", counts["default"])
    async with node.client(_REQUEST_S_MAX) as client:
        await _store_n(client, {name: int(cast("int | str", n)) for name, n in counts.items()})


async def change_n(client: Client, bucket_types: Collection[str], n: int) -> None:
    """Set N for whole bucket types, so that it applies to any key that the user selects.

    Raises:
        SettingError: a type or one of its buckets has a quorum above `n`. Nothing was changed.
    """
    for bucket_type in bucket_types:
        inherited = await _read_type_properties(client, bucket_type)
        _require_quorums_within(n, inherited, f"bucket type {bucket_type}")
        async for name in client.list_buckets(bucket_type=bucket_type):
            properties = await client.bucket(name, bucket_type=bucket_type).properties()
            if properties["n_val"] == inherited["n_val"]:
                _require_quorums_within(n, properties, f"bucket {name!r:.80}")
    # Only the consistent type can reject a new N, so it is changed first.
    ordered = sorted(bucket_types, key=lambda name: name != CONSISTENT_TYPE)
    await _store_n(client, dict.fromkeys(ordered, n))


def _require_quorums_within(n: int, properties: Mapping[str, object], owner: str) -> None:
    if quorums := find_quorums_above(n, properties):
        listed = ", ".join(f"{name} = {count}" for name, count in quorums.items())
        raise SettingError(
            f"N={n} would make requests invalid, because {owner} has {listed}. Choose a higher N,"
            ' or configure quorums that follow N: "one", "quorum" or "all".'
        )


async def _read_type_properties(client: Client, bucket_type: str) -> Mapping[str, object]:
    return parse_report(await client.bucket_type(bucket_type), TypeStatus).props


async def _store_n(client: Client, n_by_type: Mapping[str, int]) -> None:
    """Update the types whose N differs, and wait for their replicas to move."""
    is_changed = False
    for bucket_type, n in n_by_type.items():
        if (await _read_type_properties(client, bucket_type))["n_val"] != n:
            await client.update_bucket_type(bucket_type, {"n_val": n})
            is_changed = True
        # A stored property of the load's bucket would override its type.
        bucket = client.bucket(LOAD_BUCKET, bucket_type=bucket_type)
        if (await bucket.properties())["n_val"] != n:
            await bucket.set_properties({"n_val": n})
            is_changed = True

    async def has_moved() -> bool:
        place = parse_report(await client.bucket(LOAD_BUCKET).locate("any"), KeyLocation)
        expected = min(n_by_type["default"], len(place.primaries) + len(place.stand_ins))
        return len(place.primaries) == expected and not (await client.placement())["moving"]

    if is_changed:
        await wait_until(has_moved, within_s=_MOVE_S_MAX)
