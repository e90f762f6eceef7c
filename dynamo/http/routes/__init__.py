"""The route table (`table.py`), from which the router and `/openapi.json` are built."""
