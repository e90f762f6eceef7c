"""The machine that runs the lab: ports, files, packages, waiting."""
