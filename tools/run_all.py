"""Runs every source tree check and prints the problems: `python tools/run_all.py`."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import addresses
import amqp_coverage
import doc_paths
import habits
import kombu_names
import references
import semantics_coverage
from tree import ROOT

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

__all__ = ["CHECKS", "ROOT"]

CHECKS: dict[str, Callable[[Path], list[str]]] = {
    "addresses": addresses.problems,
    "AMQP coverage": amqp_coverage.problems,
    "doc paths": doc_paths.problems,
    "habits": habits.problems,
    "Kombu names": kombu_names.problems,
    "references": references.problems,
    "semantics coverage": semantics_coverage.problems,
}


def main() -> int:
    """Print each problem. Returns exit code 1 if there was any, otherwise 0."""
    status = 0
    for name, check in CHECKS.items():
        found = check(ROOT)
        print(f"{name}: {f'{len(found)} problems' if found else 'ok'}")
        for problem in found:
            print(f"  {problem}")
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(main())
