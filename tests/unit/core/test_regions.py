"""Merging and validation of the region configuration."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from dynamo.core.quorums.quorum import Conflicts
from dynamo.core.regions import changes
from dynamo.core.regions.region_config import (
    Card,
    Region,
    RegionConfig,
    Share,
    ShareStage,
    decode_region_record,
    join_configs,
)
from dynamo.errors import BadRequest

EU, US, ASIA = "e" * 16, "f" * 16, "a" * 16
CARD = Card(name="us", identity=US, cluster="dynamo", partitions=8, addresses=("us1:9099",))
SHARE = Share(prefix=b"\x01t", origin=b"o", among=(EU, US), conflicts=Conflicts.SIBLINGS)
REGION_CONFIG = RegionConfig(EU, "eu").with_region(Region(CARD)).with_share(SHARE)

small = st.integers(1, 2)
regions = st.builds(
    Region,
    st.sampled_from([CARD, replace(CARD, addresses=())]),
    small,
    small,
    st.booleans(),
    st.sampled_from([(), ("n1",), ("n2",)]),
)
shares = st.builds(
    lambda **fields: replace(SHARE, **fields),
    origin=st.sampled_from([b"o", b"p"]),
    claims=st.sampled_from(["", EU]),
    stage=st.sampled_from(ShareStage),
    deletes_win=st.booleans(),
    since=small,
    version=small,
)
books = st.builds(
    lambda one, share: REGION_CONFIG.with_region(one).with_share(share), regions, shares
)


@given(books, books, books)
def test_config_join_is_order_independent(a, b, c):
    joined = join_configs(join_configs(a, b), c)
    assert (
        joined.to_gossip_record()
        == join_configs(c, join_configs(b, join_configs(a, a))).to_gossip_record()
    )
    assert joined.to_gossip_record() == join_configs(a, join_configs(b, c)).to_gossip_record()
    assert decode_region_record(joined.to_gossip_record().body, RegionConfig) == joined


@pytest.mark.parametrize(
    ("region_config", "region", "key"),
    [
        (REGION_CONFIG, ASIA, b"\x01tkey"),
        (REGION_CONFIG, US, b"\x01ukey"),
        (changes.with_region_state(REGION_CONFIG, "us", "paused"), US, b"\x01tkey"),
        (changes.with_region_state(REGION_CONFIG, "us", "removed"), US, b"\x01tkey"),
        (REGION_CONFIG.with_share(replace(SHARE, stage=ShareStage.JOINING)), US, b"\x01tkey"),
        (REGION_CONFIG.with_share(replace(SHARE, stage=ShareStage.ENDED)), US, b"\x01tkey"),
        (REGION_CONFIG.with_share(replace(SHARE, origin=b"p")), US, b"\x01tkey"),
    ],
)
def test_only_keys_of_replicated_buckets_are_sent_to_linked_regions(region_config, region, key):
    assert REGION_CONFIG.may_replicate_keys(b"o", US, [b"\x01tkey"])
    assert not region_config.may_replicate_keys(b"o", region, [b"\x01tkey", key])


@pytest.mark.parametrize(
    ("changed", "why"),
    [
        ({"partitions": 16}, "partitions must be the same"),
        ({"identity": ASIA}, "a different region is already named us"),
        ({"authority": "PEM"}, "eu has no certificates"),
    ],
)
def test_incompatible_region_card_is_rejected(changed, why):
    with pytest.raises(BadRequest, match=why):
        changes.with_card(REGION_CONFIG, replace(CARD, **changed), 8, has_tls=False)


def test_region_must_be_empty_to_rejoin_replicated_bucket():
    without = REGION_CONFIG.with_share(replace(SHARE, among=(EU,)))
    with pytest.raises(BadRequest, match="may hold deleted values"):
        changes.with_share(without, SHARE, {US: SHARE}, is_empty=False)
    joining = {US: replace(SHARE, stage=ShareStage.JOINING)}
    assert changes.with_share(without, SHARE, joining, is_empty=False) == REGION_CONFIG


def test_deciding_region_changes_only_after_other_regions_agree():
    theirs, mine = replace(SHARE, claims=US), replace(SHARE, claims=EU)
    with pytest.raises(BadRequest, match="decided by us"):
        changes.with_share(REGION_CONFIG.with_share(theirs), mine, {US: theirs}, is_empty=False)
    assert changes.with_share(REGION_CONFIG.with_share(theirs), mine, {US: mine}, is_empty=False)


def test_replicated_bucket_with_default_options_keeps_its_stored_encoding():
    (stored,) = msgspec.msgpack.decode(REGION_CONFIG.to_gossip_record().body)["entries"].values()
    assert sorted(stored) == [
        *("among", "claims", "conflicts", "datatype", "origin", "prefix"),
        *("since", "stage", "version"),
    ]
