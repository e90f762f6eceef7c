"""The demo's live page.

    routes.py   what the browser asks for
    watch.py    asks each node what it holds and believes
    key.py      reads and writes of the watched key
    load.py     runs a strict and a sloppy client on each side
    clients.py  their reads and writes
    score.py    counts their refusals and stale reads
    static/     the page, which imports the console's styles and parts

The nodes get no request from here unless a page is open.
"""
