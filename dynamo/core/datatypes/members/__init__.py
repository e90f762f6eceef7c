"""The members of a collection, in its value or in chunks: their order, and queries on them."""
