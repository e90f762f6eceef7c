"""Collects deleted keys after nothing can bring their values back."""
