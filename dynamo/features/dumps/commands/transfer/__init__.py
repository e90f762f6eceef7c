"""`dynamo import` and `dynamo export`: the keys of one bucket as JSON Lines or CSV."""
