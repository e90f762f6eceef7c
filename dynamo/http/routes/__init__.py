"""The one table of routes (`table.py`), from which the router and `/openapi.json` follow."""
