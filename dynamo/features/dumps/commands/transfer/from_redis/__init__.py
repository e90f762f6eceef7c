"""`dynamo import --from`: copies the keys of Redis, or of a server that speaks its protocol."""
