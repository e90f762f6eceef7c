"""One file for each kind of chart; each turns a recording or findings into a `Chart`."""
