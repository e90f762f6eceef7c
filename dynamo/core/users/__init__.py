"""Users, their passwords and grants, and limits on what they ask."""
