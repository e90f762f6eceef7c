"""Compares a replacement's signature with that of the running Python's function."""

import inspect


def assert_takes_the_same(ours, theirs):
    """Each call that `theirs` takes binds to `ours`: by position, by name, and with defaults."""
    bind = inspect.signature(ours).bind
    parameters = inspect.signature(theirs).parameters.values()
    positional = [one for one in parameters if one.kind is one.POSITIONAL_OR_KEYWORD]
    by_position = [one.name for one in positional]
    by_name = {one.name: None for one in parameters if one.kind is one.KEYWORD_ONLY}
    more = ["more"] * any(one.kind is one.VAR_POSITIONAL for one in parameters)
    if any(one.kind is one.VAR_KEYWORD for one in parameters):
        by_name["any_other"] = None
    try:
        bind(*by_position, *more, **by_name)
        bind(*(one.name for one in positional if one.default is one.empty))
        is_unbound = by_position[:1] == ["self"]
        bind(*by_position[:is_unbound], **dict.fromkeys(by_position[is_unbound:]), **by_name)
    except TypeError as error:
        raise AssertionError(f"{theirs.__qualname__}: {error}") from None
