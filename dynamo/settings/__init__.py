"""The settings of a node: their schema, and how they are read from files and the environment."""


def __getattr__(name: str) -> object:
    # The `install/node.sh` of prepared clusters imports `load` from here. It is imported late, as
    # most users of `schema.py` read no files.
    if name != "load":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from dynamo.settings.toml_files import load

    return load
