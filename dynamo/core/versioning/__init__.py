"""The versions of a key: siblings, vector clocks, their actors, and conditions on them."""
