"""What clients see of a key's versions, after conflicts, deletes, touches and flushes."""
