"""The messages between regions, and the handshake of their connections."""
