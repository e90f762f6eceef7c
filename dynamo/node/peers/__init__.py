"""The layers that a message passes through between a node's parts and its connections."""
