"""What a run is made of and what it leaves behind, as plain data."""
