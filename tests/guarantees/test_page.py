"""Each cell of the table in docs/guarantees.md has a test that runs on every change.

A test belongs to the row that its name starts with, and to the column of its file or its `failure`.
Each group of URLs needs a test.
"""

import re
import subprocess
import sys
from itertools import product

import pytest

from ..docs.manual import ROOT, read
from ..support.waiting import TIMEOUT
from .brokers import GROUPS

COLUMNS = {
    "Error": r"test_errors.py::test_{row}_\w+\[({kinds})\]",
    "Ctrl-C": r"test_ctrl_c.py::test_{row}_\w+\[({kinds})\]",
    "Kill": r"test_crashes.py::test_{row}_\w+\[kill(_both)?-({kinds})\]",
    "Power cut": r"test_crashes.py::test_{row}_\w+\[power_cut-({kinds})\]",
}


def cells():
    """Return the row and column of each cell. The guarantee table has an empty corner."""
    page = read("docs/guarantees.md")
    [header] = re.findall(r"^\| \| (.*) \|$", page, re.MULTILINE)
    return product(re.findall(r"^\| \*\*(\w+)\*\*", page, re.MULTILINE), header.split(" | "))


@pytest.mark.integration
def test_each_cell_has_a_test_in_ci():
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", "tests/guarantees"]
    collected = subprocess.check_output(command, cwd=ROOT, text=True, timeout=TIMEOUT)

    def is_tested(group, row, column):
        pattern = COLUMNS[column].format(row=row.lower(), kinds="|".join(GROUPS[group]))
        return re.search(pattern, collected)

    required = [(group, *cell) for cell in cells() for group in GROUPS]
    assert required
    untested = [each for each in required if not is_tested(*each)]
    assert all((group, column) == ("In memory", "Power cut") for group, _, column in untested)
