"""Serializers, compression codecs and matchers that packages provide through entry points."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import pytest

from minibroker.common import entry_points as extensions
from minibroker.common.advice import UsageWarning
from minibroker_client.compression import GROUP, CompressionRegistry
from minibroker_client.exceptions import CompressionNotInstalled, SerializerNotInstalled
from minibroker_client.matcher import MatcherRegistry
from minibroker_client.serialization.serializers import SerializerRegistry

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

MODULE = """
def turned(text):
    return text[::-1]

SERIALIZER = turned, lambda body: turned(str(body, "utf-8")), "application/x-turned", "utf-8"
JSON = turned, turned, "application/json"
COMPRESSION = turned, turned, "application/x-turned", ["turned"]
MATCHER = (lambda name, pattern: turned(name) == pattern,)
"""
ENTRY_POINTS = f"""
[kombu.serializers]
turned = turned_package:SERIALIZER
json = turned_package:JSON
broken = no_such_package:SERIALIZER

[kombu.matchers]
turned = turned_package:MATCHER

[{GROUP}]
turned = turned_package:COMPRESSION
"""


@pytest.fixture(autouse=True)
def _a_package_is_installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    (tmp_path / "turned_package.py").write_text(MODULE)
    metadata = tmp_path / "turned_package-1.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text("Metadata-Version: 2.1\nName: turned-package\nVersion: 1\n")
    (metadata / "entry_points.txt").write_text(ENTRY_POINTS)
    monkeypatch.syspath_prepend(tmp_path)
    extensions.load_entry_points.cache_clear()
    yield
    extensions.load_entry_points.cache_clear()
    sys.modules.pop("turned_package", None)


def new_registry() -> SerializerRegistry:
    created = SerializerRegistry("kombu.serializers")
    created.register("json", str, str, "application/json")
    return created


@pytest.mark.filterwarnings("ignore::minibroker.common.advice.UsageWarning")
def test_a_serializer_is_discovered_on_first_use() -> None:
    sent = new_registry().dumps("abc", "turned")
    assert sent == ("application/x-turned", "utf-8", "cba")
    assert new_registry().loads(b"cba", *sent[:2]) == "abc"
    assert new_registry().loads(b"cba", *sent[:2], accept=["turned"]) == "abc"
    assert new_registry().type_of("turned") == "application/x-turned"
    assert new_registry().dumps([1], "json") == (
        "application/json",
        "utf-8",
        "[1]",
    )  # not the plugin's
    with pytest.raises(SerializerNotInstalled, match=r"available: .*json, raw, text, turned\)"):
        new_registry().dumps("abc", "other")


@pytest.mark.filterwarnings("ignore::minibroker.common.advice.UsageWarning")
def test_disable_all_but_also_disables_entry_point_serializers() -> None:
    registry = new_registry()
    registry.disable_all_but(["json"])
    with pytest.raises(SerializerNotInstalled, match="disabled content of type turned"):
        registry.loads(b"cba", "application/x-turned", "utf-8")
    registry.enable("turned")
    assert registry.loads(b"cba", "application/x-turned", "utf-8") == "abc"


def test_an_entry_point_that_fails_to_load_causes_a_warning() -> None:
    with pytest.warns(UsageWarning, match=r"cannot load entry point 'broken' .* kombu.serializers"):
        assert new_registry().type_of("turned")


def test_compression_codecs_and_matchers_are_discovered() -> None:
    registry = CompressionRegistry(GROUP)
    assert registry.compress(b"abc", "turned") == (b"cba", "application/x-turned")
    assert CompressionRegistry(GROUP).decompress(b"cba", "application/x-turned") == b"abc"
    assert CompressionRegistry(GROUP).encoders() == ["application/x-turned"]
    with pytest.raises(CompressionNotInstalled, match="available: turned"):
        registry.compress(b"abc", "other")
    assert MatcherRegistry("kombu.matchers").match("abc", "cba", "turned")
