"""`dynamo demo`: a local cluster, with subcommands that inject faults and a live web page."""
