"""The bodies of requests for many keys, as nodes and clients write and read them."""
