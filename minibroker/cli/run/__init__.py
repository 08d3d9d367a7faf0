"""`minibroker run`, and the set-up of a container that `minibroker serve` shares with it.

Every start of `serve` imports `setup_options`, so neither that module nor this one imports others.
"""

from __future__ import annotations

import argparse


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `minibroker run`."""
    from . import main  # noqa: PLC0415 -- see above

    main.add_arguments(parser)
