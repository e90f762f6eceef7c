"""The commands `dump`, `restore`, `import` and `export`."""
