"""A Flask application in which each coupon may be redeemed once."""

from flask import Flask

from dynamo import TEXT, ConditionFailed, DynamoError, SyncClient


def create_app(client: SyncClient, *, is_fixed: bool) -> Flask:
    """The fixed application needs the bucket type `claims`, which is consistent."""
    app = Flask(__name__)
    app.register_error_handler(DynamoError, lambda _: ("try again later", 503))

    def redeem_mistaken(code: str, user: str) -> tuple[str, int]:
        # Another server can redeem the coupon between these two requests, or on the other side of
        # a split.
        redeemed = client.bucket("coupons", codec=TEXT)
        if redeemed.get(code):
            return "this coupon is used up", 409
        redeemed.put(code, user)
        return "enjoy", 200

    def redeem_fixed(code: str, user: str) -> tuple[str, int]:
        # In a consistent bucket, only one write can create a key.
        try:
            client.bucket("coupons", bucket_type="claims", codec=TEXT).put(code, user)
        except ConditionFailed:
            return "this coupon is used up", 409
        return "enjoy", 200

    app.post("/coupons/<code>/<user>")(redeem_fixed if is_fixed else redeem_mistaken)
    return app
