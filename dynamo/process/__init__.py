"""What a process needs of its system: log, signals, standard streams, limits."""
