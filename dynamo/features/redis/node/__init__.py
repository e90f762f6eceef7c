"""The parts of a node for pub/sub, blocking pops and scripts."""
