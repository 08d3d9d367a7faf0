"""The common part of Kombu's integration tests, applied to transports that Kombu's tests lack.

This file is copied next to those tests for the run. Environment variables provide the URLs.
"""

from __future__ import annotations

import os

import kombu
import pytest

from .common import (
    BaseExchangeTypes,
    BaseMessage,
    BasePriority,
    BaseTimeToLive,
    BasicFunctionality,
)


@pytest.fixture
def connection():
    return kombu.Connection(os.environ["KOMBU_URL"])


@pytest.fixture
def invalid_connection():
    return kombu.Connection(os.environ["KOMBU_INVALID_URL"])


class test_Basic(BasicFunctionality):  # noqa: N801 -- Kombu's test naming convention
    pass


class test_ExchangeTypes(BaseExchangeTypes):  # noqa: N801 -- as above
    pass


class test_TimeToLive(BaseTimeToLive):  # noqa: N801 -- as above
    pass


class test_Priority(BasePriority):  # noqa: N801 -- as above
    pass


class test_Message(BaseMessage):  # noqa: N801 -- as above
    pass
