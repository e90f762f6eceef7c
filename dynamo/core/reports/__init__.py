"""What operators are told about the whole cluster, put together from what each node reports."""
