"""The request patterns that the lab's clients send, one file for each."""
