"""The optional features, which the store itself never imports. `dynamo/installed.py` lists them.

Each package has a `feature.py` that attaches it to a node, and those of these layers that it needs:

    commands    its subcommands of `dynamo`
    http        its routes and handlers; or `server`, for a protocol of its own
    api         its services, which are independent of any protocol
    node        its parts, which send and answer messages
    messages    what its nodes send to each other; `lua` is beside it
    rules       its decisions, without I/O
"""
