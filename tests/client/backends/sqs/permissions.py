"""Access keys with exactly the IAM actions that the manual lists."""

from __future__ import annotations

import re
import secrets
from pathlib import Path

import pytest

from ....support.servers.shared import shared_server

MANUAL = Path(__file__).parents[4] / "docs/backends/sqs.md"


def table(first_heading):
    """Return the rows of one of the manual's tables, by their first cell."""
    text = MANUAL.read_text(encoding="utf-8")
    lines = re.search(rf"^\| {first_heading} \|.*\n.*\n((?:\|.*\n)+)", text, re.MULTILINE)[1]
    rows = [[cell.strip() for cell in line.split("|")[1:-1]] for line in lines.splitlines()]
    return {first: others for first, *others in rows}


def actions(cell):
    return re.findall(r"`(sqs:\w+)`", cell)


def actions_of(role):
    return actions(table("Role")[role][-1])


class Key:
    """A new access key for moto. `policy` has the allowed actions by SQS queue name pattern."""

    def __init__(self, policy):
        self._server = server = shared_server("moto")
        if server.service:
            pytest.skip("only the emulator has policies that a test can set")
        self._name = secrets.token_hex(8)
        self.url = f"sqs://{self._name}:secret@{server.host}:{server.port}/"
        server.set_policy(self._name, policy)

    def set_state(self, state):
        self._server.set_credentials(self._name, state)

    @property
    def billed(self):
        return self._server.usage(self._name)["billed"]

    @property
    def denied(self):
        return self._server.usage(self._name)["denied"]
