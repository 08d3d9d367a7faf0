"""Sphinx configuration for `make docs`.

The source directory is the repository's root, so that relative links mean the same on the site as
in a checkout.
"""

import sys
from pathlib import Path

from pygments.lexers.special import TextLexer
from sphinx.application import Sphinx

from minibroker.version import __version__

sys.path[:0] = [str(Path(__file__).parents[2] / folder) for folder in ("docs/site", "tools")]

project = "MiniBroker"
version = release = __version__
extensions = [
    "myst_parser",
    "sphinx.ext.autodoc",
    "sphinx_copybutton",
    "generated_lists",
    "navigation",
    "public_api",
    "search_index",
]

root_doc = "README"
source_suffix = {".md": "markdown"}
include_patterns = ["README.md", "CONTRIBUTING.md", "SECURITY.md", "docs/**.md", "examples/**.md"]
exclude_patterns = [".*", "**/.*", "build"]
myst_heading_anchors = 6
highlight_language = "text"
smartquotes = False  # they would turn the hyphens of an option into a dash

default_role = "literal"  # docstrings mark code with single backticks
add_module_names = False
autodoc_default_options = {
    "members": True,
    "undoc-members": True,
    "inherited-members": True,
    "no-value": True,
    "show-inheritance": True,
}
autodoc_member_order = "bysource"
autodoc_use_type_comments = False
python_maximum_signature_line_length = 88
toc_object_entries_show_parents = "hide"

html_theme = "furo"
html_title = f"MiniBroker {release}"
html_favicon = "../../minibroker/management/web_ui/icon.svg"
html_theme_options = {
    f"{mode}_css_variables": {
        f"color-brand-{use}": colour for use in ("primary", "content", "visited")
    }
    for mode, colour in (("light", "#0a6f6c"), ("dark", "#56cfc6"))
}
html_copy_source = False
html_show_copyright = False
templates_path = ["templates"]
# The Makefile installs Mermaid and MiniSearch into the virtual environment.
html_static_path = [
    "static",
    f"{sys.prefix}/node_modules/@mermaid-js/tiny/dist/mermaid.tiny.js",
    f"{sys.prefix}/node_modules/minisearch/dist/umd/index.js",
]
html_css_files = ["site.css"]
html_js_files = [("diagrams.js", {"defer": "defer"})]
copybutton_exclude = ".gp, .go"  # prompts and output


def setup(app: Sphinx) -> None:
    """Leave Mermaid blocks as plain text, which static/diagrams.js draws."""
    app.add_lexer("mermaid", TextLexer)
