"""Updates of data types."""
