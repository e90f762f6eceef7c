"""Where partitions are: agreeing on it, moving them, and requests in the meantime."""
