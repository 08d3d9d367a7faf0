"""The import paths of earlier releases refer to today's modules and classes."""

from __future__ import annotations

import pkgutil
from importlib import import_module
from importlib.util import find_spec

import pytest

from minibroker import _OLD_PATHS


@pytest.mark.parametrize(("old", "new"), _OLD_PATHS.items(), ids=list(_OLD_PATHS))
def test_an_old_path_refers_to_the_same_object(old, new):
    package, _, name = old.rpartition(".")
    current = pkgutil.resolve_name(new)
    assert getattr(__import__(package, fromlist=[name]), name) is current
    if ":" not in new:
        assert import_module(old) is current
        assert current.__name__ == current.__spec__.name == new


@pytest.mark.parametrize("name", ["minibroker.stores", "minibroker.store.log", "store"])
def test_a_path_that_never_existed_is_not_found(name):
    assert find_spec(name) is None
