"""The members of a collection, stored inline or in chunks: their order, and queries on them."""
