"""What several experiments measure."""
