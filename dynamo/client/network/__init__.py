"""How requests reach a node: connections, the choice of an endpoint, and failover."""
