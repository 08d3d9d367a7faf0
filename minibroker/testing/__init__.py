"""The test kit: a broker for tests, with assertions, a clock, faults, and answers.

`TestBroker` is all of it in one object; the pytest plugin has it as fixtures.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..common.lazy_imports import lazy_getattr

if TYPE_CHECKING:
    from .consumers import Consumers
    from .kit_broker import TestBroker
    from .kit_vhost import TestVHost
    from .patches.program_time import move_program
    from .unittest_cases import AsyncBrokerTestCase, BrokerTestCase
    from .waiting.deadline import set_patience
    from .waiting.settling import NotSettled

__all__ = [
    "AsyncBrokerTestCase",
    "BrokerTestCase",
    "Consumers",
    "NotSettled",
    "TestBroker",
    "TestVHost",
    "move_program",
    "set_patience",
]

_HOMES = {
    "AsyncBrokerTestCase": "unittest_cases",
    "BrokerTestCase": "unittest_cases",
    "Consumers": "consumers",
    "NotSettled": "waiting.settling",
    "TestBroker": "kit_broker",
    "TestVHost": "kit_vhost",
    "move_program": "patches.program_time",
    "set_patience": "waiting.deadline",
}
"""Where each name is; imported when it is wanted, so that the plugin costs nothing unused."""


__getattr__ = lazy_getattr(__name__, _HOMES)
