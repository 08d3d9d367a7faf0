"""The generator and check for docs/reference/kombu-names.md."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

from kombu_names import name_table, problems
from kombu_source import folder_of, modules_of

if TYPE_CHECKING:
    from pathlib import Path


pytest.importorskip("kombu")

COMMON = """
from typing import TypeVar
from elsewhere import helper
T = TypeVar("T")
__all__ = ("uuid", "offered")
logger = get_logger(__name__)
try:
    import thing
except ImportError:
    thing = None
def uuid(_uuid=uuid4): ...
def maybe_declare(entity, channel=None, colour=None, **kwargs): ...
def _private(): ...
class QoS:
    prev = None
    def __init__(self, callback, initial_value, taste): self.value = self._mutex = 1
    def set(self, pcount): self.smell = pcount
    def _hide(self): ...
"""
RULES = """
reviewed = "5.9"
[absent_modules]
"hub*" = "no loop"
[urls]
[elsewhere]
"common.offered" = "`common.given`"
[counterparts]
[absent]
"*logger" = "its own"
"common.QoS(taste)" = "no taste"
[differs]
"common.uuid" = "36 characters"
"""


@pytest.fixture
def kombu(tmp_path: Path, plant) -> Path:
    plant("kombu/common.py", COMMON)
    plant("kombu/hub/loop.py", "class Hub: ...\n")
    plant("kombu/_hidden.py", "def nothing(): ...\n")
    plant("rules.toml", RULES)
    return tmp_path / "kombu"


def rows(kombu: Path) -> list[str]:
    return name_table(kombu, kombu.parent / "rules.toml").splitlines()


def test_public_names_are_read_without_an_import(kombu: Path) -> None:
    found = modules_of(kombu)
    assert set(found) == {"common", "hub.loop"}
    assert set(found["common"]) == {
        "QoS", "logger", "maybe_declare", "offered", "thing", "uuid",
    }  # fmt: skip
    qos = found["common"]["QoS"]
    assert (qos.parameters, set(qos.members)) == (
        ("callback", "initial_value", "taste"), {"prev", "set", "smell", "value"},
    )  # fmt: skip


@pytest.mark.integration
def test_each_name_has_a_row_with_its_equivalent(kombu: Path) -> None:
    text = rows(kombu)
    for row in (
        "| **kombu.common** `maybe_declare` `QoS` | same name |  |",
        "| **kombu.common** `uuid` | same name | 36 characters |",
        "| **kombu.common** `offered` | `common.given` |  |",
        "| **kombu.common** `logger` | not available | its own |",
        "| **kombu.common** `QoS(taste)` | not available | no taste |",
        "| **kombu.common.QoS** `prev` `value` `set` | same name |  |",
        "| **kombu.hub.loop** `Hub` | not available | no loop |",
    ):
        assert row in text
    assert text[0].startswith("| Kombu 5.")


@pytest.mark.integration
def test_a_new_kombu_name_is_marked_as_not_reviewed(kombu: Path) -> None:
    assert "| **kombu.common** `thing` | not available | not reviewed yet |" in rows(kombu)
    assert "| **kombu.common.QoS** `smell` | not available | not reviewed yet |" in rows(kombu)


@pytest.mark.integration
def test_an_unreviewed_name_or_unused_entry_is_reported(
    tmp_path: Path, plant, kombu: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rules = tmp_path / "rules.toml"
    monkeypatch.setattr("kombu_names.version", lambda _: "5.10.0")
    assert problems(tmp_path, kombu, rules) == []
    monkeypatch.setattr("kombu_names.version", lambda _: "5.9.3")
    assert problems(tmp_path, kombu, rules) == [
        "rules.toml: no entry for 'common.thing'",
        "rules.toml: no entry for 'common.QoS.smell'",
    ]
    plant("rules.toml", f'{RULES}"common.gone" = "x"\n')
    assert "rules.toml: the entry 'common.gone' matches no name" in problems(tmp_path, kombu, rules)


@pytest.mark.integration
def test_the_installed_kombu_is_read() -> None:
    folder = folder_of("kombu")
    assert folder is not None
    assert "Connection" in modules_of(folder)["connection"]
    assert folder_of("no_such_package") is None
