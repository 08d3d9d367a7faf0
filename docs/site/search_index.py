"""A Sphinx extension that exports the text of each section for static/search.js.

Sphinx's own search requires every word of a query and ignores how often a word occurs, so it finds
little for a question.
"""

import json
from collections.abc import Iterator

from docutils import nodes
from sphinx import addnodes
from sphinx.application import Sphinx
from sphinx.util.nodes import traverse_parent

OPTION_PAGES = {f"docs/reference/{name}" for name in ("arguments", "settings", "transport-options")}
"""The pages whose table rows each define an option."""
sections: list[dict[str, str]] = []


def own_text(element: nodes.Element) -> Iterator[str]:
    """Yield the text of an element, without its heading, subsections and API entries."""
    for child in element.children:
        if not isinstance(child, nodes.section | nodes.title | nodes.raw | addnodes.desc):
            yield from child.astext().split()


def collect_sections(app: Sphinx, tree: nodes.document, page: str) -> None:
    """Record each section, option and API entry of a page."""
    title = app.env.titles[page].astext()

    def add(heading: str, anchor: str, content: nodes.Element) -> None:
        text = " ".join(own_text(content))
        sections.append(
            {"page": page, "title": title, "heading": heading, "anchor": anchor, "text": text}
        )

    for section in tree.findall(nodes.section):
        add(section[0].astext(), section["ids"][0], section)
    for row in tree.findall(nodes.row) if page in OPTION_PAGES else ():
        if row[0].next_node(nodes.literal):
            section = next(traverse_parent(row, nodes.section))
            add(row[0].astext(), section["ids"][0], row)
    for signature in tree.findall(addnodes.desc_signature):
        if signature["ids"]:
            content = next(signature.parent.findall(addnodes.desc_content))
            add(signature["fullname"], signature["ids"][0], content)


def write_index(app: Sphinx, error: Exception | None) -> None:
    """Replace Sphinx's index. It is a script, because a page on disk may not fetch a JSON file."""
    if error is None:
        script = f"const SECTIONS = {json.dumps(sections)};\n"
        (app.outdir / "searchindex.js").write_text(script, encoding="utf-8")


def setup(app: Sphinx) -> dict[str, bool]:
    """Register the extension."""
    app.connect("doctree-resolved", collect_sections)
    app.connect("build-finished", write_index)
    return {"parallel_read_safe": True}
