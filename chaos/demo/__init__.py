"""`dynamo demo`: a breakable cluster with verbs for the shell and a live page."""
