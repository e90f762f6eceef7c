"""The HTTP interface of a node: Riak KV's API, and reports for operators.

    server/           reads requests and sends answers
    dispatcher.py     admits requests, turns errors into answers, bounds the memory of answers
    router.py         finds the handler for a path (`routes/`) and a method
    resources/        the handlers

To add a path, add an `HttpRoute` to `routes/`. The router and `/openapi.json` follow from it.
"""
