"""TLS: the cluster's certificate authority, and the certificates that a node runs with."""
