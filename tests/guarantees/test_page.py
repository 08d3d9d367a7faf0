"""Each cell of the tables in docs/guarantees.md has a test that runs on every change.

A test belongs to the row that its name starts with, to the column of its file or its `failure`,
and to the table of its `kind` of URL.
"""

import re
import subprocess
import sys

import pytest

from ..docs.manual import ROOT, read
from ..support.waiting import TIMEOUT
from .brokers import TABLES

COLUMNS = {
    "Error": r"test_errors.py::test_{row}_\w+\[({kinds})\]",
    "Ctrl-C": r"test_ctrl_c.py::test_{row}_\w+\[({kinds})\]",
    "Kill": r"test_crashes.py::test_{row}_\w+\[kill(_both)?-({kinds})\]",
    "Power cut": r"test_crashes.py::test_{row}_\w+\[power_cut-({kinds})\]",
    "Kill or power cut": r"test_crashes.py::test_{row}_\w+\[kill-({kinds})\]",
}


def cells():
    """Yield the section, row and column of each cell. A guarantee table has an empty corner."""
    for section in read("docs/guarantees.md").split("\n## "):
        if header := re.search(r"^\| \| (.*) \|$", section, re.MULTILINE):
            for row in re.findall(r"^\| \*\*(\w+)\*\*", section, re.MULTILINE):
                for column in header[1].split(" | "):
                    yield section.partition("\n")[0], row, column


@pytest.mark.integration
def test_each_cell_has_a_test_in_ci():
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "tests/guarantees"]
    collected = subprocess.check_output(command, cwd=ROOT, text=True, timeout=TIMEOUT)

    def is_tested(table, row, column):
        pattern = COLUMNS[column].format(row=row.lower(), kinds="|".join(TABLES[table]))
        return re.search(pattern, collected)

    assert {table for table, _, _ in cells()} == TABLES.keys()
    assert [cell for cell in cells() if not is_tested(*cell)] == []
