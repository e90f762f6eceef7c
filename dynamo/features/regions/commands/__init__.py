"""The command `region`, and `up --regions`."""
