"""The subcommands of `dynamo`, one file for each group of related commands."""
