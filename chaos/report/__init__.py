"""Reports of a run: an HTML page, a verdict on the terminal, charts, and files for programs."""
