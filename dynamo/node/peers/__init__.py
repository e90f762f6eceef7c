"""The path of a message between the parts of a node and its connections."""
