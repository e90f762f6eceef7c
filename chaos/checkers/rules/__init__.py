"""The rules that a recording must satisfy, one per file. `standard.py` applies to every trial."""
