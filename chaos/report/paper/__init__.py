"""The report that compares our measurements with the findings of the Dynamo paper."""
