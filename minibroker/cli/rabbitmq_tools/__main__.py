"""`python -m minibroker.cli.rabbitmq_tools DIRECTORY`: installs the tools, as in a Dockerfile."""

from __future__ import annotations

import argparse
from pathlib import Path

from ...container.rabbitmq_tools.launchers import TOOLS, install

if __name__ == "__main__":
    parser = argparse.ArgumentParser(
        prog=f"python -m {__package__}",
        description=f"Install {', '.join(TOOLS)}.",
        allow_abbrev=False,
    )
    parser.add_argument("directory", type=Path, help="directory for the executable files")
    parser.add_argument(
        "--ctl-dir", type=Path, metavar="DIR", help="the broker's --ctl-dir (default: the same)"
    )
    options = parser.parse_args()
    try:
        install(options.directory, ctl_dir=options.ctl_dir)
    except OSError as error:
        parser.error(f"{options.directory} cannot be written: {error.strerror or error}")
