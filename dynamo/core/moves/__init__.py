"""How one placement follows from another: who gets what, when, and who decides it."""
