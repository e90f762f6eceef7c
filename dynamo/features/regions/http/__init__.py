"""The routes and handlers with which operators manage regions."""
