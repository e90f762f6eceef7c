"""Builds the manual's site, with search, from the Markdown files as they are.

    sphinx-build -W -c docs . site

The source is the whole repository, because pages link to files beside `docs/`.
"""

import re
from pathlib import Path

from sphinx.application import Sphinx

ROOT = Path(__file__).parents[1]

project = html_title = "dynamo"
extensions = ["myst_parser"]
include_patterns = ["*.md", "docs/**.md", "tests/simulation/README.md"]
exclude_patterns = [".*", "site"]
root_doc = "README"
myst_heading_anchors = 4
highlight_language = "none"
suppress_warnings = ["misc.highlighting_failure"]  # examples abbreviate with "..."
html_theme = "furo"
html_show_copyright = html_copy_source = False


def _contents(caption: str, pages: list[str]) -> str:
    return "\n".join(["\n```{toctree}", ":hidden:", f":caption: {caption}", *pages, "```\n"])


def _add_navigation(_app: Sphinx, page: str, source: list[str]) -> None:
    """The navigation follows the index of the manual, so no second list of pages is kept."""
    if page != root_doc:
        return
    source[0] += _contents("Manual", ["docs/quickstart", "Index <docs/README>"])
    for section in (ROOT / "docs/README.md").read_text().split("\n## ")[1:]:
        heading = section.partition("\n")[0]
        # A link to a section of a page is a cross-reference, not an entry.
        linked = dict.fromkeys(re.findall(r"\]\((\w+/[\w-]+)\.md\)", section))
        source[0] += _contents(heading, [f"docs/{name}" for name in linked])
    project_pages = ["CHANGELOG", "SECURITY", "CONTRIBUTING", "tests/simulation/README"]
    source[0] += _contents("Project", [*project_pages, "ARCHITECTURE"])


def _hide_design_notes(_app: Sphinx, page: str, source: list[str]) -> None:
    """The design notes are for contributors: links reach them, but navigation and search do not."""
    if page.startswith("docs/design/"):
        source[0] = "---\norphan: true\nno-search: true\n---\n" + source[0]


def _add_start_page(app: Sphinx, _error: Exception | None) -> None:
    Path(app.outdir, "index.html").write_text(
        f'<!DOCTYPE html><meta http-equiv="refresh" content="0; url={root_doc}.html">'
    )


def setup(app: Sphinx) -> None:
    """Called by Sphinx."""
    app.connect("source-read", _add_navigation)
    app.connect("source-read", _hide_design_notes)
    app.connect("build-finished", _add_start_page)
