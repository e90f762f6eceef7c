"""The write-ahead log in front of LMDB, and its memtables."""
