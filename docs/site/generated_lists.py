"""A Sphinx extension that fills in the lists that are too long or change too often to commit.

A line such as `<!-- list: kombu_names.name_table -->` is replaced by the Markdown that this
function returns. The generators are in tools/, beside the checks of the same data.
"""

import re
from pkgutil import resolve_name

from sphinx.application import Sphinx

MARKER = re.compile(r"^<!-- list: (\S+) -->$", re.MULTILINE)


def fill_page(_app: Sphinx, _page: str, source: list[str]) -> None:
    """Replace each marker of a page with its list."""
    source[0] = MARKER.sub(lambda marker: resolve_name(marker[1])(), source[0])


def setup(app: Sphinx) -> dict[str, bool]:
    """Register the extension."""
    app.connect("source-read", fill_page)
    return {"parallel_read_safe": True}
