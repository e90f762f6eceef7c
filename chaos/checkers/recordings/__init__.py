"""The data that is recorded during a run of an experiment."""
