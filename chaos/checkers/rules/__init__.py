"""One file for each rule that a recording must satisfy; `standard.py` has those of every trial."""
