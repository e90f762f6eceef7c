"""The write-ahead log before LMDB, and what it holds in memory."""
