"""A data directory that was written when patterns were compiled by Python's `re`."""

from __future__ import annotations

from base64 import b64decode
from pathlib import Path

import pytest

from minibroker import Broker, ManualClock


@pytest.fixture
def broker(tmp_path):
    for each in (Path(__file__).parent / "python_patterns").iterdir():
        (tmp_path / each.stem).write_bytes(b64decode(each.read_bytes()))
    with Broker(data=tmp_path, clock=ManualClock()) as broker:
        yield broker


def test_python_syntax_keeps_its_meaning(broker):
    ann = broker.users.get("ann")
    allows, (topic,) = ann.permissions["/"].allows, ann.topics["/"]
    assert [allows("configure", name) for name in ("größe.äöü", "größe.abcd")] == [True, False]
    assert [allows("write", name) for name in ("jobs", "jobs\n", "größe")] == [True, False, False]
    keys = ("ann.größe", "ann.a\n")
    assert [topic.allows("write", key, {"username": "ann"}) for key in keys] == [True, False]
    assert broker._model.vhost("/").policies.match_queue("éää", "classic").name == "python"


def test_a_posix_class_gets_the_meaning_that_its_author_intended(broker):
    allows = broker.users.get("ann").permissions["/"].allows
    assert [allows("read", name) for name in ("jobs1", "jobsd]")] == [True, False]


def test_a_pattern_that_is_now_rejected_is_kept_and_matches_nothing(broker):
    bob = broker.users.get("bob").permissions["/"]
    assert bob.configure == "(a{9999}){9999}|.*"
    assert (bob.allows("configure", "b"), bob.allows("write", "b")) == (False, True)
    assert not broker.users.get("ann").topics["/"][0].allows("read", "key", {})
    assert broker._model.vhost("/").policies.match_queue("other", "classic") is None
    assert broker.delete_policy("huge")
