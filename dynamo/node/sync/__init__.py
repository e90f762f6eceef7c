"""Compares replicas by digests and copies what differs: anti-entropy, moves, orphans."""
