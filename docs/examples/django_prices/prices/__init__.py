"""A Django application that keeps prices in its database, and caches their pages."""
