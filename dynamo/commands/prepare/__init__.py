"""`dynamo prepare`: generates the files of a cluster with TLS and logins, from its addresses."""
