"""The entry point for the `minibroker` command and for `python -m minibroker`."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence

from .cli import main as run


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line and return its exit status, which is 1 if the output pipe
    closes early.
    """
    try:
        return run(arguments)
    except BrokenPipeError:  # The reader of the output, such as `head`, has exited.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 1


if __name__ == "__main__":
    sys.exit(main())
