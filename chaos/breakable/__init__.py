"""The import path of `chaos.testing.breakable` in release 0.5.0, kept for compatibility."""
