"""The requests that a node serves, independent of the client's protocol."""
