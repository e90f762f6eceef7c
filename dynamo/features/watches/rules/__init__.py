"""The decisions behind watches: who is told of a change, and which state a client is shown."""
