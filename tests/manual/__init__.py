"""What keeps the manual equal to the code."""
