"""One round of each race. `python -m tests.races` runs longer and uses other seeds."""

from __future__ import annotations

from random import Random

import pytest

from .__main__ import ROUNDS
from .targets import BROKERS

pytestmark = pytest.mark.integration


@pytest.mark.parametrize("kind", BROKERS)
@pytest.mark.parametrize("name", ROUNDS)
def test_each_publish_gets_its_own_confirm_and_no_message_is_stranded(name, kind):
    ROUNDS[name](kind, Random(1))
