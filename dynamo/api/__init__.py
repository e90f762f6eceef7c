"""What a client may ask of a node, once for all protocols."""
