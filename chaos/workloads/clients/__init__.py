"""The lab's clients, which record each request and its response."""
