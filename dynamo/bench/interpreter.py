"""Names the interpreter, since figures of different builds of Python cannot be compared."""

import platform
import sysconfig


def interpreter() -> str:
    """The interpreter of this process, and how it was built."""
    built = optimisations(sysconfig.get_config_var("CONFIG_ARGS"))
    return f"{platform.python_implementation()} {platform.python_version()}, {built}"


def optimisations(configured: str | None) -> str:
    """What the arguments of CPython's `configure` say about optimisations."""
    if configured is None:
        return "optimisations unknown"
    given = {word.strip("'") for word in configured.split()}
    has = {
        "PGO": given & {"--enable-optimizations", "--enable-optimizations=yes"},
        "LTO": {word for word in given if word.startswith("--with-lto")} - {"--with-lto=no"},
    }
    if used := [name for name, words in has.items() if words]:
        return f"built with optimisations ({', '.join(used)})"
    # Some distributions optimise by other means, which leave no trace here.
    return "configured without --enable-optimizations"
