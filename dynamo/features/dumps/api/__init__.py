"""The service that reads and restores the pages of a dump."""
