"""Finds the mistake in `coupons.py`. It needs `pip install flask pytest`.

pytest docs/examples/flask_coupons -k mistaken
pytest docs/examples/flask_coupons -k fixed
"""

import pytest
from coupons import create_app


@pytest.mark.parametrize("is_fixed", [False, True], ids=["mistaken", "fixed"])
def test_a_coupon_is_redeemed_once(dynamo_simulation, is_fixed):
    """Ann and Bob try the same coupon, one after the other, at two servers."""
    with dynamo_simulation.sync_client("n1") as east, dynamo_simulation.sync_client("n3") as west:
        east.create_bucket_type("claims", {"consistent": True})
        east.activate_bucket_type("claims")
        ann = create_app(east, is_fixed=is_fixed).test_client()
        bob = create_app(west, is_fixed=is_fixed).test_client()

        def redeem():
            return [ann.post("/coupons/spring/ann"), bob.post("/coupons/spring/bob")]

        statuses = [answer.status_code for answer in dynamo_simulation.under_faults(redeem)]
    assert statuses.count(200) <= 1, "both have redeemed the coupon"
