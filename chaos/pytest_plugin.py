"""The pytest plugin, which pytest loads in every project that has this package installed."""
