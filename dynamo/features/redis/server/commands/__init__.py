"""The Redis commands: the command table, and the functions that implement them."""
