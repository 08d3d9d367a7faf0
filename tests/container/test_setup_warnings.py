"""`minibroker run` finds the warnings about a set-up in the broker's log by their wording."""

from __future__ import annotations

import inspect

import pytest

from minibroker.container.rabbitmq_tools import managed_node
from minibroker.container.setup.run_broker import _SETUP_PROBLEM
from minibroker.model import floating_tag, inactive
from minibroker.node import listeners
from minibroker.server import tls

WRITERS = {
    "TLS handshake failed": tls,
    "has no effect": inactive._warning,
    "listener is off": listeners,
    "node starts empty": managed_node,
    "has no fixed version": floating_tag,
}


@pytest.mark.parametrize("phrase", _SETUP_PROBLEM.pattern.split("|"))
def test_each_selected_phrase_is_still_in_its_warning(phrase):
    assert phrase in inspect.getsource(WRITERS[phrase])
