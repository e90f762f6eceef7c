"""For the tests of an application: the fixtures, the search for faults, and `exec`."""
