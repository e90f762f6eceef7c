"""Joins the modules of the JavaScript client into the file that nodes and the demo serve.

The modules share one scope there. So their top-level names must be unique, and they may use only
named imports without `as`. The result stays readable, and needs no build step.
"""

import re
from functools import cache
from importlib.resources import files
from typing import Final

_FOLDER: Final = files("dynamo") / "http" / "javascript"
_IMPORT: Final = re.compile(
    r'^(?:import|export) \{(?P<names>[\w\s,]+)\} from "\./(?:src/)?(?P<file>\w+\.js)";\n+',
    re.MULTILINE,
)
_EXPORT: Final = re.compile(r"^export (?:(?:async )?function\*?|class|const) (\w+)", re.MULTILINE)
_TYPE_IMPORT: Final = re.compile(r"^/\*\* @import .*\n+", re.MULTILINE)


@cache
def bundled_client() -> str:
    """The source of `dynamo.js` with all its modules, each after those that it imports."""
    entry = (_FOLDER / "dynamo.js").read_text("utf-8")
    public = {name for match in _IMPORT.finditer(entry) for name in re.findall(r"\w+", match[1])}
    modules: dict[str, str] = {}

    def export_if_public(match: re.Match[str]) -> str:
        return match[0] if match[1] in public else match[0].removeprefix("export ")

    def add_imports_of(source: str) -> None:
        for match in _IMPORT.finditer(source):
            if (name := match["file"]) not in modules:
                imported = (_FOLDER / "src" / name).read_text("utf-8")
                add_imports_of(imported)
                body = _TYPE_IMPORT.sub("", _IMPORT.sub("", imported))
                modules[name] = _EXPORT.sub(export_if_public, body)

    add_imports_of(entry)
    sections = [f"// {f'-- {name} ':-<97}\n{body}" for name, body in modules.items()]
    return "\n".join([_IMPORT.sub("", entry).rstrip() + "\n", *sections])
