"""Which keys have pending hints, so that a read can have its key's hints delivered first."""
