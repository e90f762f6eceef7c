"""How the lab reaches a cluster: clients, observers, and the mesh of proxies."""
