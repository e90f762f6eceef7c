"""The rules of a restore that updates and tombstone collection apply (`features/dumps/`)."""
