"""The routes and handlers for dumps, imports and exports."""
