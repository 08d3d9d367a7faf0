"""Chooses the broker of a command: the given URL, the project's broker, or the default URL."""

from __future__ import annotations

import os
import sys

from ..admin.api import PORTS, URL_VARIABLE, Api
from ..common.safe_text import printable


def open_api(url: str | None, *, initialize: bool = False) -> Api:
    """Return the API of the broker, and warn if it is another project's. Raises `ValueError`."""
    project = None
    if url is None and not os.environ.get(URL_VARIABLE):
        from ..container.project.lookup import select_broker  # noqa: PLC0415 -- a given URL does not need it

        project, warning = select_broker(PORTS["http"])
        if warning:
            print(f"minibroker: warning: {printable(warning)}", file=sys.stderr)
    return Api(url, initialize=initialize, project=project)
