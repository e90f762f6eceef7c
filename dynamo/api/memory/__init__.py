"""The memory budget for large requests in flight, which `budget.py` introduces."""
