"""`dynamo chaos run paper`: the evaluation in sections 6.1 to 6.5 of the Dynamo paper.

Each section's module has a `measure` function, which returns raw numbers, and a pure `conclude`
function, so that the report can be regenerated from the saved numbers.
"""
