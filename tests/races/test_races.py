"""One round of each kind. `python -m tests.races` goes on for longer, with other seeds."""

from __future__ import annotations

from random import Random

import pytest

from .__main__ import ROUNDS
from .places import BROKERS

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("kind", BROKERS)
@pytest.mark.parametrize("name", ROUNDS)
def test_each_publish_gets_its_own_answer_and_no_message_stays_with_nobody(name, kind):
    ROUNDS[name](kind, Random(1))
