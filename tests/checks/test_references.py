"""The generated reference pages match the tables and docstrings in the source."""

from __future__ import annotations

from dataclasses import dataclass
from importlib import import_module
from typing import TYPE_CHECKING

import pytest

from api_pages import Api, Contents, attribute_texts, markdown, signature
from minibroker.model.arguments.table import QUEUE_ARGUMENTS
from minibroker.server.settings import OPTIONS
from references import INTERNAL, pages, problems

if TYPE_CHECKING:
    from pathlib import Path

SHOP = '''
"""A shop.

It is open.
"""
from __future__ import annotations
__all__ = ["Shop", "Stall", "LIMIT", "open_all", "Booth", "begin"]
LIMIT = 3
"""How many there may be."""
def open_all(names: list[str], *, until: float = 8) -> int:
    """Open | them.

    Args:
        names: of those
            that are closed.

    Raises ValueError.
    """
class Shop:
    size = 1
    """In metres."""
    def __init__(self, name: str) -> None:
        """Build it."""
        self.name = name
        """Over the door."""
        self._till = 0
    @property
    def full(self) -> bool:
        """Whether nobody fits in."""
    async def close(self) -> None:
        """Lock the door."""
    def sweep(self): ...
class Stall(Shop):
    """Without a door."""
    def move(self): ...
Booth = Stall
begin = open_all
'''


@pytest.fixture
def text(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    (tmp_path / "minibroker_shop.py").write_text(SHOP)
    monkeypatch.syspath_prepend(tmp_path)
    page = Contents("Shops", ("minibroker_shop",))
    return Api([page], {"minibroker_shop.Shop": "sweep"}).text_of(page)


def test_each_public_name_has_its_signature_and_docstring(text: str) -> None:
    assert text.startswith("\n## minibroker_shop\n\nA shop.\n\n### ")
    assert "\n### LIMIT\n\nHow many there may be.\n" in text
    assert (
        "```text\nopen_all(names: list[str], *, until: float = 8) -> int\n```\n\nOpen | them."
        in text
    )
    assert "**Args:**\n\n- `names`: of those\n  that are closed.\n\nRaises ValueError.\n" in text
    assert "```text\nShop(name: str)\n```" in text
    assert "```text\nawait Shop.close()\n```\n\nLock the door.\n" in text


def test_an_alias_only_refers_to_its_standard_name(text: str) -> None:
    assert "### begin\n\nAlias of `open_all`.\n\n### Booth\n\nAlias of `Stall`.\n\n### " in text


def test_attributes_are_listed_with_their_docstrings(text: str) -> None:
    for row in ("| `size` | In metres. |", "| `name` | Over the door. |",
                "| `full` | Whether nobody fits in. |"):  # fmt: skip
        assert text.count(row) == 1
    assert "_till" not in text


def test_inherited_and_internal_members_are_omitted(text: str) -> None:
    assert "sweep" not in text
    assert "Without a door.\n\nInherits from `Shop`.\n\n```text\nStall.move()\n```" in text


def test_a_long_signature_has_a_line_for_each_parameter() -> None:
    @dataclass
    class Parcel:
        weight_in_kilograms: float
        street_and_number_of_the_sender: str = "at home"
        street_and_number_of_the_receiver: str | None = None

    assert signature("Parcel", Parcel) == (
        "Parcel(\n    weight_in_kilograms: float,\n"
        "    street_and_number_of_the_sender: str = 'at home',\n"
        "    street_and_number_of_the_receiver: str | None = None,\n)"
    )


def test_a_docstring_without_sections_is_unchanged() -> None:
    assert markdown("One.\n\n    code()\n\nTwo.") == "One.\n\n    code()\n\nTwo."


@pytest.mark.parametrize(
    ("section", "expected"),
    [
        ("Args:\n    *names: One\n        two.", "**Args:**\n\n- `*names`: One\n  two."),
        ("Raises:\n    amqp.NotFound: No queue.", "**Raises:**\n\n- `amqp.NotFound`: No queue."),
        ("Returns:\n    count: not\n    a list.", "**Returns:**\n\ncount: not\na list."),
        (
            "Example:\n    ```python\n    x = 1\n\n    if x:\n        pass\n    ```",
            "**Example:**\n\n```python\nx = 1\n\nif x:\n    pass\n```",
        ),
    ],
)
def test_docstring_sections_become_markdown(section: str, expected: str) -> None:
    assert markdown(f"One.\n\n{section}") == f"One.\n\n{expected}"
    assert markdown(f"One.\n\n{section}\n\nTwo.") == f"One.\n\n{expected}\n\nTwo."


def test_the_pages_have_every_option_and_argument() -> None:
    made = pages()
    for option in OPTIONS:
        assert f"| `--{option.name}" in made["docs/settings.md"]
    for name in QUEUE_ARGUMENTS:
        assert f"| `{name}` |" in made["docs/arguments.md"]


def test_a_page_that_is_missing_or_stale_is_a_problem(tmp_path: Path) -> None:
    for name, text in pages().items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert problems(tmp_path) == []
    (tmp_path / "docs/settings.md").write_text("old")
    (tmp_path / "docs/api/aio.md").unlink()
    stale = "out of date; run `make references`"
    assert problems(tmp_path) == [f"docs/settings.md: {stale}", f"docs/api/aio.md: {stale}"]


def test_each_member_listed_as_internal_exists() -> None:
    """A renamed internal member would otherwise appear in the reference under its new name."""
    for place, names in INTERNAL.items():
        module, _, name = place.rpartition(".")
        owner = getattr(import_module(module), name)
        known = {*dir(owner), "*"}.union(*map(attribute_texts, owner.__mro__[:-1]))
        assert set(names.split()) - known == set(), place
