"""The demo's live page.

    routes.py   the HTTP routes of the page
    watch.py    polls each node for its copy of the watched key, its hints and its gossip state
    key.py      reads and writes of the watched key
    sequence.py converts the trace of such a read or write into a sequence diagram
    load.py     runs a consistent, a strict and a sloppy client on each side of a partition
    clients.py  the reads and writes of those clients
    score.py    counts their failed requests and stale reads
    static/     the page, which imports the console's styles and parts

This package sends requests to the nodes only while a browser has the page open.
"""
