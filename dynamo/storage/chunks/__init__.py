"""The chunks of large collections on the disk and in memory."""
