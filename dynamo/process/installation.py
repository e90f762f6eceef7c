"""Builds the command lines that run this installation of `dynamo`, or add a pip extra to it.

An extra is installed from the same source as the package, which pip has recorded (PEP 610).
"""

import json
import shlex
import sys
from contextlib import suppress
from importlib import metadata
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit

_DISTRIBUTION: Final = "dynamo-kv"


def dynamo_command() -> tuple[str, ...]:
    """The command `dynamo` for a child process, which must run the same code as this one.

    `python -m` prefers the modules in the working directory, and `-P` prevents that. The flag is
    left out only if this package is in that directory, since a checkout need not be installed.
    """
    is_in_checkout = False
    with suppress(OSError):  # this user may not be allowed to look at the working directory
        is_in_checkout = Path(__file__).parents[2].samefile(".")
    return (sys.executable, *([] if is_in_checkout else ["-P"]), "-m", "dynamo")


def install_command_for_extra(extra: str) -> str:
    """The command line that installs an optional pip extra without changing this version."""
    try:
        installed = metadata.distribution(_DISTRIBUTION)
    except metadata.PackageNotFoundError:  # it runs from a checkout
        wanted = ["-e", f"{Path(__file__).parents[2]}[{extra}]"]
        installer = ""
    else:
        wanted = _requirement(installed.read_text("direct_url.json") or "", extra)
        installer = (installed.read_text("INSTALLER") or "").strip()
    if installer == "uv":  # its environments have no pip
        return shlex.join(["uv", "pip", "install", "--python", sys.executable, *wanted])
    return shlex.join([sys.executable, "-m", "pip", "install", *wanted])


def _requirement(direct_url: str, extra: str) -> list[str]:
    name = f"{_DISTRIBUTION}[{extra}]"
    with suppress(ValueError):
        match json.loads(direct_url):
            case {"url": str(url), "vcs_info": {"vcs": vcs, "commit_id": commit}}:
                url = url.replace("file:///", "file://localhost/")  # pip 23 wants a host
                return [f"{name} @ {vcs}+{url}@{commit}"]
            case {"url": str(url)} if not url.startswith("file:"):
                return [f"{name} @ {url}"]
            case {"url": str(url)} as origin if Path(path := unquote(urlsplit(url).path)).exists():
                is_editable = origin.get("dir_info", {}).get("editable", False)
                target = f"{path}[{extra}]"
                return ["-e", target] if is_editable else [target]
    return [name]  # installers resolve the bare name to the installed version
