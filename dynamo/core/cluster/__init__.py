"""The shared view of the cluster: gossiped metadata, members, the ring, and failure detection."""
