"""Arguments reach the RabbitMQ tools unchanged. On Windows, cmd.exe would interpret them."""

import json
import subprocess
import sys

import pytest

from minibroker.testcontainers import RabbitMqContainer

from ..support.waiting import TIMEOUT

PATTERNS = {"configure": "^$", "write": "^(orders|mail)$", "read": 'a&b<"%PATH%'}


@pytest.mark.integration
def test_container_exec_passes_patterns_unchanged():
    with RabbitMqContainer() as container:
        result = container.exec(["rabbitmqctl", "set_permissions", "guest", *PATTERNS.values()])
        assert result.exit_code == 0, result.output
        listing = container.exec("rabbitmqctl list_permissions --formatter json")
    assert json.loads(listing.output) == [{"user": "guest", **PATTERNS}]


def test_run_passes_arguments_to_a_tool_unchanged():
    name = "^(a|b)&%PATH%"
    command = sys.executable, "-m", "minibroker", "run", "--port=0", "--no-management", "--"
    output = subprocess.check_output([*command, "rabbitmqctl", "add_vhost", name], timeout=TIMEOUT)
    assert f'Adding vhost "{name}"' in output.decode()
