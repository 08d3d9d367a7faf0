"""Runs a `minibroker serve` command that must fail to start."""

import gc
import os
import warnings
from contextlib import redirect_stderr, redirect_stdout
from io import StringIO
from unittest.mock import patch

from minibroker.cli import main

from ..support.servers.serve import environment


def startup_error(*arguments: str, **variables: str) -> str:
    """Run `serve` in this process, assert that it exits with 2, and return its one-line error."""
    stderr, stdout = StringIO(), StringIO()
    with (
        patch.dict(os.environ, environment(**{"MINIBROKER_PORT": "0", **variables}), clear=True),
        redirect_stdout(stdout),
        redirect_stderr(stderr),
        warnings.catch_warnings(action="ignore", category=ResourceWarning),
    ):
        try:
            status: object = main(["serve", *arguments])
        except SystemExit as error:
            status = error.code
        gc.collect()  # closes the files that a process exit would close
    assert (status, stdout.getvalue()) == (2, "")
    assert stderr.getvalue().count("\n") == 1, stderr.getvalue()
    return stderr.getvalue()
