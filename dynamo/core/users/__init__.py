"""Users, their passwords and grants, and their rate limits."""
